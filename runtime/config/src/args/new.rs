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
    /// The directory to create; its name becomes the application's name. Inside a project, it becomes a part of that
    #[arg(value_name = "NAME")]
    pub folder: PathBuf,
    /// The programming language
    #[arg(short, long, value_enum, default_value = "rust")]
    pub lang: Language,
    /// The kind of program. The default is `http`, and in C a command that keeps running
    #[arg(short, long, value_enum)]
    pub template: Option<Template>,
    /// A static web site: a directory of files, without a program
    #[arg(long, conflicts_with_all = ["lang", "template", "empty"])]
    pub site: bool,
    /// A project without a program, to which further calls add parts
    #[arg(long, conflicts_with_all = ["lang", "template"])]
    pub empty: bool,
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
