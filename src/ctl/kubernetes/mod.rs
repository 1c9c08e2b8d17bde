//! Kubernetes' objects, as an API server stores them. Only the client reads them, and nothing here decrypts.
//!
//! ```text
//! value        tells an object from an encrypted value and from another application's, and reads its metadata
//! schema       the numbers, names and types of the fields of the built-in kinds
//! protobuf     turns an object of a built-in kind into JSON
//! manifest     the JSON that `kubectl apply` reads
//! changes      the fields in which two versions of an object differ, and who has written them
//! ```

pub mod changes;
pub mod manifest;
mod protobuf;
mod schema;
pub mod value;
