//! The errors of the v2 API, in one table.

/// Declares the errors: a variant, its number, the status of the HTTP response, and its text.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $status:literal, $text:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code {
            $($(#[$doc])* $name = $number,)*
        }

        impl Code {
            pub fn status(self) -> u16 {
                match self { $(Code::$name => $status,)* }
            }

            pub fn text(self) -> &'static str {
                match self { $(Code::$name => $text,)* }
            }
        }
    };
}

codes! {
    KeyNotFound = 100, 404, "Key not found";
    CompareFailed = 101, 412, "Compare failed";
    NotFile = 102, 403, "Not a file";
    NotDirectory = 104, 400, "Not a directory";
    KeyExists = 105, 412, "Key already exists";
    RootReadOnly = 107, 400, "Root is read only";
    DirectoryNotEmpty = 108, 403, "Directory not empty";
    Unauthorized = 110, 401, "The request requires user authentication";
    PrevValueRequired = 201, 400, "PrevValue is Required in POST form";
    TtlNotNumber = 202, 400, "The given TTL in POST form is not a number";
    IndexNotNumber = 203, 400, "The given index in POST form is not a number";
    InvalidField = 209, 400, "Invalid field";
    InvalidForm = 210, 400, "Invalid POST form";
    RefreshValue = 211, 400, "Value provided on refresh";
    RefreshTtlRequired = 212, 400, "A TTL must be provided on refresh";
    /// Any error of the cluster, such as a timeout.
    RaftInternal = 300, 500, "Raft Internal Error";
    EventIndexCleared = 401, 400, "The event in requested index is outdated and cleared";
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub code: Code,
    /// The path that caused the error, or a text. It need not be UTF-8, because it may contain a key or a value.
    pub cause: Vec<u8>,
    /// The tree's index, or 0 if the tree was not asked.
    pub index: u64,
}

impl Error {
    pub fn new(code: Code, cause: impl Into<Vec<u8>>, index: u64) -> Error {
        Error { code, cause: cause.into(), index }
    }
}
