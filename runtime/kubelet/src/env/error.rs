//! Why a container's environment cannot be built. With its causes, an error is the message of
//! `CreateContainerConfigError`.

use std::{fmt, io};

/// An object that a pod refers to does not exist.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectNotFound {
    /// A config map, by name.
    #[error("configmap \"{0}\" not found")]
    ConfigMap(String),
    /// A secret, by name.
    #[error("secret \"{0}\" not found")]
    Secret(String),
}

/// A secret's value that would not reach the container unchanged. It never shows the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "key {key} in Secret {namespace}/{name} cannot be an environment variable: it is not UTF-8, or has a NUL byte; \
     mount it as a file"
)]
pub struct InvalidSecretValue {
    /// The key.
    pub key: String,
    /// The namespace.
    pub namespace: String,
    /// The secret's name.
    pub name: String,
}

/// Variables and arguments exceed their limit.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("variables and arguments may have {} MiB in all, after each $(NAME) is replaced", super::MAX_BYTES >> 20)]
pub struct TooLarge;

/// Why a field or resource of the pod cannot be given to a container.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum DownwardApiError {
    /// The `fieldPath` is not one of the downward API.
    #[error("unsupported fieldPath: {0}")]
    UnsupportedField(String),
    /// The `resource` is not one of the downward API.
    #[error("unsupported container resource : {0}")]
    UnsupportedResource(String),
    /// The pod has no container with the `containerName`.
    #[error("container {0} not found")]
    ContainerNotFound(String),
}

/// A file of variables (`fileKeyRef`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRef {
    /// The volume's name.
    pub volume: String,
    /// The path in the volume.
    pub path: String,
}

impl fmt::Display for FileRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file {:?} of volume {:?}", self.path, self.volume)
    }
}

/// A syntax error in a file of variables. It never shows the file's content, which may be secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct SyntaxError {
    /// The line at which the assignment begins, from 1.
    pub line: usize,
    /// What is wrong with it.
    pub kind: SyntaxErrorKind,
}

/// What is wrong with an assignment.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum SyntaxErrorKind {
    /// The line has no name or no equals sign.
    #[error("expected NAME='value'")]
    NoAssignment,
    /// The file ends inside the value.
    #[error("the quote is not closed")]
    UnclosedQuote,
    /// A part of the value is outside the quotes.
    #[error("the whole value must be in single quotes, directly after the equals sign")]
    UnquotedValue,
}

/// Why a variable has no value.
#[derive(Debug, thiserror::Error)]
pub enum EnvError {
    /// Its config map or secret does not exist.
    #[error(transparent)]
    ObjectNotFound(#[from] ObjectNotFound),
    /// Its config map or secret lacks the key.
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    KeyNotFound {
        /// The key.
        key: String,
        /// The object's kind.
        kind: &'static str,
        /// The namespace.
        namespace: String,
        /// The object's name.
        name: String,
    },
    /// Its secret has other bytes than text, which `optional` does not excuse.
    #[error(transparent)]
    InvalidSecretValue(#[from] InvalidSecretValue),
    /// It does not fit beside the others.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The value of the variable of this name would be cut short.
    #[error("environment variable {0} has a NUL byte")]
    NulInVariable(String),
    /// An argument would be cut short.
    #[error("{field}[{index}] has a NUL byte")]
    NulInArgument {
        /// `command` or `args`.
        field: &'static str,
        /// The position in that list.
        index: usize,
    },
    /// Its `fieldRef` or `resourceFieldRef` is invalid.
    #[error(transparent)]
    DownwardApi(#[from] DownwardApiError),
    /// Its file does not exist.
    #[error("couldn't find {0}")]
    FileNotFound(FileRef),
    /// Its file lacks the key.
    #[error("couldn't find key {key} in {file}")]
    FileKeyNotFound {
        /// The key.
        key: String,
        /// The file.
        file: FileRef,
    },
    /// Its file cannot be read.
    #[error("{file}")]
    ReadFile {
        /// The file.
        file: FileRef,
        /// The cause.
        source: io::Error,
    },
    /// Its file is invalid, which `optional` does not excuse.
    #[error("{file}")]
    ParseFile {
        /// The file.
        file: FileRef,
        /// The cause.
        source: SyntaxError,
    },
    /// The variable of this name has a source that the node does not know.
    #[error("environment variable {0}: valueFrom is not supported by this node")]
    UnsupportedSource(String),
}
