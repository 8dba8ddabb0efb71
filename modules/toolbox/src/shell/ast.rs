//! The syntax tree of a script.

use std::cell::OnceCell;
use std::rc::Rc;

/// Commands that run one after the other.
#[derive(Debug, Default)]
pub struct List(pub Vec<Item>);

/// A command of a list.
#[derive(Debug)]
pub struct Item {
    pub command: Rc<AndOr>,
    /// Whether it runs in the background.
    pub background: bool,
}

/// Pipelines joined by `&&` and `||`.
#[derive(Debug)]
pub struct AndOr {
    pub first: Pipeline,
    /// Each runs after success (`true`) or failure.
    pub rest: Vec<(bool, Pipeline)>,
}

impl AndOr {
    /// Its name for `ps` and `jobs`: the first command's words up to one with quotes or expansions.
    pub fn title(&self) -> String {
        let words = match self.first.commands.first().map(Rc::as_ref) {
            Some(Command::Simple(simple)) => simple.words.as_slice(),
            _ => &[],
        };
        let plain = words.iter().map_while(|word| match word.0.as_slice() {
            [Part::Plain(text)] => Some(text.clone()),
            _ => None,
        });
        plain.reduce(|line, word| line + " " + &word).unwrap_or_else(|| "sh".to_owned())
    }
}

/// Commands that run concurrently, each reading the output of the one before.
#[derive(Debug)]
pub struct Pipeline {
    /// Whether its status is inverted (`!`).
    pub negated: bool,
    pub commands: Vec<Rc<Command>>,
}

/// A command.
#[derive(Debug)]
pub enum Command {
    Simple(Simple),
    Compound(Compound, Vec<Redirection>),
    Function(String, Rc<Command>),
}

/// A program or a builtin with its arguments.
#[derive(Debug, Default)]
pub struct Simple {
    pub assignments: Vec<(String, Word)>,
    pub words: Vec<Word>,
    pub redirections: Vec<Redirection>,
    pub line: u32,
}

/// A command made of commands.
#[derive(Debug)]
pub enum Compound {
    Group(List),
    Subshell(Rc<List>),
    /// Conditions with their commands, and the commands of `else`.
    If(Vec<(List, List)>, Option<List>),
    /// While the condition holds, or until it does.
    Loop {
        until: bool,
        condition: List,
        body: List,
    },
    /// For each of the words, or of the script's arguments.
    For {
        variable: String,
        words: Option<Vec<Word>>,
        body: List,
    },
    Case(Word, Vec<Arm>),
    /// `((…))`
    Arithmetic(Word),
}

/// A branch of `case`.
#[derive(Debug)]
pub struct Arm {
    pub patterns: Vec<Word>,
    pub body: List,
    /// Whether the next arm runs as well (`;&`).
    pub falls_through: bool,
}

/// A redirection of a descriptor.
#[derive(Debug)]
pub struct Redirection {
    pub descriptor: Option<u32>,
    pub target: Target,
}

/// The target of a redirection.
#[derive(Debug)]
pub enum Target {
    Read(Word),
    Write(Word),
    Append(Word),
    Update(Word),
    /// `<&` and `>&`: another descriptor; `-` closes.
    Same(Word),
    /// `&>`: standard output and error; `true` appends to the file.
    Both(Word, bool),
    Here(Rc<Here>),
    /// `<<<`
    Line(Word),
}

/// A here-document; its text is on the following lines.
#[derive(Debug)]
pub struct Here {
    pub delimiter: String,
    /// Whether tabs at the beginning of lines are left out.
    pub strip: bool,
    /// Whether the text is taken literally, without expansions.
    pub literal: bool,
    pub text: OnceCell<Word>,
}

/// A word of a command.
#[derive(Clone, Debug, Default)]
pub struct Word(pub Vec<Part>);

/// A part of a word.
#[derive(Clone, Debug)]
pub enum Part {
    /// Characters without quotes, which may be those of a pattern.
    Plain(String),
    /// Literal characters.
    Quoted(String),
    /// The parts in double quotes.
    Double(Vec<Part>),
    /// `~` or `~name` at the beginning.
    Home(String),
    Parameter(Rc<Parameter>),
    Command(Rc<List>),
    Arithmetic(Rc<Word>),
}

/// `$name` or `${…}`.
#[derive(Debug)]
pub struct Parameter {
    pub name: String,
    pub action: Action,
}

/// The operation on a parameter's value.
#[derive(Debug)]
pub enum Action {
    Value,
    Length,
    /// `-`, `=`, `?` or `+`; with a colon, an empty value counts as none.
    Missing {
        kind: char,
        or_empty: bool,
        word: Word,
    },
    /// `#`, `##`, `%`, `%%`
    Trim {
        end: bool,
        longest: bool,
        pattern: Word,
    },
    /// `:offset:length`
    Part {
        offset: Word,
        length: Option<Word>,
    },
    /// `/pattern/replacement`, `//…`
    Replace {
        all: bool,
        pattern: Word,
        replacement: Word,
    },
    /// `${!name}`
    Indirect,
}

impl Word {
    /// The text of a word that has only plain characters.
    pub fn plain(&self) -> Option<&str> {
        match self.0.as_slice() {
            [Part::Plain(text)] => Some(text),
            _ => None,
        }
    }
}
