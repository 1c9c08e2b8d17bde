//! What `undo` knows about Kubernetes. It writes below the API server, so it must itself keep the promises that the API
//! server keeps, and foresee what the controllers will do.
//!
//! ```text
//! scope        the keys of a namespace or a custom resource, and the flags that name them
//! deletion     finds the revision before a deletion, and the encrypted values that it has taken along
//! rules        the table that judges each change of a plan
//! survey       finds the owners and dependents that are not selected
//! ownership    who owns whom, and in which order they return
//! services     the ports and addresses of Services
//! controllers  whether the controller manager has been stopped or restarted
//! review       runs these before the plan is shown, and reads the keys back afterwards
//! ```

mod controllers;
pub(super) mod deletion;
mod ownership;
pub(super) mod review;
pub(super) mod rules;
pub(super) mod scope;
mod services;
mod survey;
