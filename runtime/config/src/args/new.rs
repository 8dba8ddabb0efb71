//! `sampan new` and `sampan sdk`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// The programming language of a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Language {
    Rust,
    C,
    Go,
    #[value(aliases = ["ts", "javascript", "typescript"])]
    Js,
    Python,
}

/// The kind of program with which a project starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Template {
    /// A handler of HTTP requests, with a Service
    Http,
    /// A handler of MQTT messages
    Messages,
    /// A command that runs once, as a Job
    Job,
}

/// `sampan new`.
#[derive(Args, Debug, Clone)]
pub struct NewArgs {
    /// The directory to create; its name becomes the application's name
    #[arg(value_name = "NAME")]
    pub folder: PathBuf,
    /// The programming language
    #[arg(short, long, value_enum, default_value = "rust")]
    pub lang: Language,
    /// The kind of program. The default is `http`, and in C a command that keeps running
    #[arg(short, long, value_enum)]
    pub template: Option<Template>,
}

/// `sampan sdk`.
#[derive(Args, Debug, Clone)]
pub struct SdkArgs {
    /// The project's programming language
    #[arg(value_enum)]
    pub lang: Language,
    /// The kind of program. The default is `http`, and in C a command that keeps running
    #[arg(short, long, value_enum)]
    pub template: Option<Template>,
}
