//! The one rule by which commands select their cluster: a flag, then the environment, then the cluster on this machine
//! if there is just one to mean. It does no I/O; [`super::target`] gathers the facts.

use std::path::PathBuf;

/// What a command needs of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterAccess {
    /// Its API, wherever it runs.
    Api,
    /// Its data directory on this machine.
    DataDir,
    /// The data directory of a process on this machine, whatever cluster the user works with. An installed server or
    /// agent comes first even while it is down, so that no other cluster reports health in its place.
    Machine,
}

/// What a command does with its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It only reads.
    Read,
    /// It changes the cluster, which is then selected only beyond doubt, and announced.
    Change,
}

impl Access {
    /// [`Self::Change`] or [`Self::Read`].
    pub fn change_if(is_change: bool) -> Self {
        if is_change { Self::Change } else { Self::Read }
    }
}

/// The flags that name a cluster. Only commands that need the API have the first two.
#[derive(Debug, Default)]
pub(super) struct Flags {
    pub(super) kubeconfig: Option<PathBuf>,
    pub(super) context: Option<String>,
    pub(super) data_dir: Option<PathBuf>,
}

/// The environment, the user's kubeconfig, and the clusters on this machine.
#[derive(Debug, Default)]
pub(super) struct SelectionInputs {
    /// The value of `SAMPAN_DATA_DIR`.
    pub(super) data_dir_variable: Option<PathBuf>,
    pub(super) user_kubeconfig: UserKubeconfig,
    /// The name of the current context in the user's kubeconfig, if it is valid.
    pub(super) current_context: Option<String>,
    pub(super) locals: Vec<Local>,
    /// The installed server's kubeconfig, if the user can read it and no data directory of its cluster.
    pub(super) server_kubeconfig: Option<PathBuf>,
}

/// Where the user's kubeconfig is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum UserKubeconfig {
    #[default]
    Missing,
    /// `~/.kube/config`.
    Home,
    /// The files in `KUBECONFIG`, even if they are missing.
    Variable,
}

/// A data directory on this machine.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) data_dir: PathBuf,
    pub(super) kind: Kind,
    pub(super) state: State,
    pub(super) relation: Relation,
}

/// How a data directory is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It is that of the machine's service, or the one that a service would have.
    Installed,
    /// It is the default one of `sampan dev`.
    Default,
    /// The catalog has it under this name.
    Named(String),
    /// Only a flag or a variable leads to it.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Stopped,
    /// No cluster has run in it yet.
    New,
    /// It belongs to another user.
    Unreadable,
}

/// What a data directory has to do with the current context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    Unrelated,
    /// It is that of a machine of the context's cluster.
    SameCluster,
    /// It is that of the very server that the context names.
    SameServer,
}

/// The selected cluster. It is always a data directory unless the API is needed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    File(PathBuf),
    UserKubeconfig,
    DataDir(PathBuf),
}

/// Why no cluster is selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NoCluster,
    /// Several clusters could be meant.
    Ambiguous,
    /// The cluster of the current context has stopped, and another one runs.
    SelectedStopped,
    /// `KUBECONFIG` names a cluster that has no data directory here.
    NotLocal,
    /// `KUBECONFIG` and `SAMPAN_DATA_DIR` name different clusters on this machine.
    Conflict,
}

impl Kind {
    /// The name in `sampan cluster list`.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Default => Some(super::catalog::DEFAULT),
            Self::Named(name) => Some(name),
            Self::Installed | Self::Other => None,
        }
    }
}

/// Selects the cluster of a command.
pub(super) fn select(
    need: ClusterAccess,
    access: Access,
    flags: &Flags,
    facts: &SelectionInputs,
) -> Result<Choice, Refusal> {
    if let Some(file) = &flags.kubeconfig {
        return Ok(Choice::File(file.clone()));
    }
    if let Some(data_dir) = &flags.data_dir {
        return Ok(Choice::DataDir(data_dir.clone()));
    }
    // Only the user's own kubeconfig has contexts to choose from.
    if flags.context.is_some() && facts.user_kubeconfig != UserKubeconfig::Missing {
        return Ok(Choice::UserKubeconfig);
    }
    by_environment(need, facts).unwrap_or_else(|| on_this_machine(need, access, facts))
}

/// `None` if the environment names no cluster.
fn by_environment(need: ClusterAccess, facts: &SelectionInputs) -> Option<Result<Choice, Refusal>> {
    let by_data_dir = facts.data_dir_variable.clone().map(|data_dir| Ok(Choice::DataDir(data_dir)));
    if facts.user_kubeconfig != UserKubeconfig::Variable {
        return by_data_dir;
    }
    if need == ClusterAccess::Api {
        return Some(Ok(Choice::UserKubeconfig));
    }
    let related = facts.filter(|local| local.relation != Relation::Unrelated);
    if let Some(data_dir) = &facts.data_dir_variable {
        let agree = related.is_empty() || related.iter().any(|local| local.data_dir == *data_dir);
        return if agree { by_data_dir } else { Some(Err(Refusal::Conflict)) };
    }
    let rank = |local: &Local| (local.state == State::Running, local.relation);
    match related.iter().map(|local| rank(local)).max() {
        Some(best) => Some(only(&facts.filter(|local| rank(local) == best))),
        None => (need == ClusterAccess::DataDir && facts.current_context.is_some())
            .then_some(Err(Refusal::NotLocal)),
    }
}

fn on_this_machine(need: ClusterAccess, access: Access, facts: &SelectionInputs) -> Result<Choice, Refusal> {
    let running = facts.filter(|local| local.state == State::Running);
    // `sampan dev --merge-kubeconfig` or `kubectl config use-context` has selected it.
    let is_selected = |local: &&&Local| {
        let context = local.kind.name().map(super::catalog::context_of);
        local.relation != Relation::Unrelated && context == facts.current_context
    };
    if let Some(selected) = running.iter().find(is_selected) {
        return if need == ClusterAccess::Api { Ok(Choice::UserKubeconfig) } else { only(&[selected]) };
    }
    let readable = |kind: Kind| facts.filter(|local| local.kind == kind && local.state != State::Unreadable);
    let (installed, default) = (readable(Kind::Installed), readable(Kind::Default));
    let mut stopped = facts.filter(|local| local.state == State::Stopped);
    // The same command must not go to another cluster because one has stopped.
    let is_related = |local: &&Local| local.relation != Relation::Unrelated;
    if !running.is_empty() && !running.iter().any(is_related) {
        let is_own_service = need == ClusterAccess::Machine && installed.iter().any(is_related);
        if stopped.iter().any(is_related) && !is_own_service {
            return Err(Refusal::SelectedStopped);
        }
        let is_service_down = stopped.iter().any(|local| local.kind == Kind::Installed);
        if access == Access::Change && need != ClusterAccess::Machine && is_service_down {
            return Err(Refusal::Ambiguous);
        }
    }
    if need == ClusterAccess::Machine && !installed.is_empty() {
        return only(&installed);
    }
    if !running.is_empty() {
        return only(&running);
    }
    if need == ClusterAccess::Machine && default.iter().any(|local| local.state == State::Stopped) {
        return only(&default);
    }
    // A directory that was never started is no cluster yet, and counts only if there is none.
    if stopped.is_empty() && need != ClusterAccess::Api {
        stopped =
            if installed.is_empty() { facts.filter(|local| local.state == State::New) } else { installed };
    }
    if need == ClusterAccess::Api {
        let is_elsewhere = facts.current_context.is_some()
            && stopped.iter().all(|local| local.relation == Relation::Unrelated);
        match (stopped.is_empty(), &facts.server_kubeconfig) {
            (true, Some(file)) => return Ok(Choice::File(file.clone())),
            (true, None) if facts.user_kubeconfig == UserKubeconfig::Home => {
                return Ok(Choice::UserKubeconfig);
            }
            (false, file) if file.is_some() || is_elsewhere => return Err(Refusal::Ambiguous),
            _ => {}
        }
    }
    // The command then fails with the advice to run it as root.
    if stopped.is_empty() {
        only(&facts.filter(|local| local.state == State::Unreadable))
    } else {
        only(&stopped)
    }
}

fn only(locals: &[&Local]) -> Result<Choice, Refusal> {
    match locals {
        [] => Err(Refusal::NoCluster),
        [local] => Ok(Choice::DataDir(local.data_dir.clone())),
        _ => Err(Refusal::Ambiguous),
    }
}

impl SelectionInputs {
    fn filter(&self, is_wanted: impl Fn(&Local) -> bool) -> Vec<&Local> {
        self.locals.iter().filter(|local| is_wanted(local)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads flags and facts from words. A data directory is `NAME:STATE`, with `:cluster` or `:server` if the current
    /// context belongs to it. `KUBECONFIG=` and `home=` give that context's name.
    fn situation(words: &str) -> (Flags, SelectionInputs) {
        let (mut flags, mut facts) = (Flags::default(), SelectionInputs::default());
        for word in words.split_whitespace() {
            match word.split_once('=') {
                Some(("--kubeconfig", file)) => flags.kubeconfig = Some(file.into()),
                Some(("--context", name)) => flags.context = Some(name.into()),
                Some(("--data-dir", path)) => flags.data_dir = Some(path.into()),
                Some(("SAMPAN_DATA_DIR", path)) => facts.data_dir_variable = Some(path.into()),
                Some((place, context)) => {
                    facts.user_kubeconfig =
                        if place == "home" { UserKubeconfig::Home } else { UserKubeconfig::Variable };
                    facts.current_context = (!context.is_empty()).then(|| context.to_owned());
                }
                None if word == "sampan.yaml" => facts.server_kubeconfig = Some(word.into()),
                None => facts.locals.push(local(&word.split(':').collect::<Vec<_>>())),
            }
        }
        (flags, facts)
    }

    fn local(parts: &[&str]) -> Local {
        let kind = match parts[0] {
            "installed" => Kind::Installed,
            "default" => Kind::Default,
            name => Kind::Named(name.to_owned()),
        };
        let state = match parts[1] {
            "running" => State::Running,
            "stopped" => State::Stopped,
            "new" => State::New,
            _ => State::Unreadable,
        };
        let relation = match parts.get(2) {
            Some(&"server") => Relation::SameServer,
            Some(_) => Relation::SameCluster,
            None => Relation::Unrelated,
        };
        Local { data_dir: parts[0].into(), kind, state, relation }
    }

    /// Each situation with the outcome for the API, for the data directory, and for the machine.
    const CASES: &[(&str, [&str; 3])] = &[
        // Flags.
        ("--kubeconfig=f --data-dir=d KUBECONFIG=work a:running", ["f"; 3]),
        ("--data-dir=d KUBECONFIG=work SAMPAN_DATA_DIR=e a:running b:running", ["d"; 3]),
        ("--context=x home=work SAMPAN_DATA_DIR=e a:running", ["UserKubeconfig"; 3]),
        ("--context=sampan a:running", ["a"; 3]),
        // The environment.
        ("SAMPAN_DATA_DIR=e home=sampan-a a:running:server", ["e"; 3]),
        ("KUBECONFIG=sampan a:running b:stopped:server", ["UserKubeconfig", "b", "b"]),
        ("KUBECONFIG=sampan a:running:cluster b:running:server", ["UserKubeconfig", "b", "b"]),
        (
            "KUBECONFIG=sampan a:running:cluster b:running:cluster",
            ["UserKubeconfig", "Ambiguous", "Ambiguous"],
        ),
        ("KUBECONFIG=fleet installed:running:cluster", ["UserKubeconfig", "installed", "installed"]),
        ("KUBECONFIG=work a:running", ["UserKubeconfig", "NotLocal", "a"]),
        ("KUBECONFIG= a:running", ["UserKubeconfig", "a", "a"]),
        ("KUBECONFIG=work SAMPAN_DATA_DIR=a a:running", ["UserKubeconfig", "a", "a"]),
        ("KUBECONFIG=sampan SAMPAN_DATA_DIR=a a:running:server", ["UserKubeconfig", "a", "a"]),
        (
            "KUBECONFIG=sampan SAMPAN_DATA_DIR=a a:running b:running:server",
            ["UserKubeconfig", "Conflict", "Conflict"],
        ),
        // Clusters that run.
        ("home=work a:running default:stopped", ["a"; 3]),
        ("home=work a:running b:running", ["Ambiguous"; 3]),
        ("default:running a:running", ["Ambiguous"; 3]),
        ("home=sampan-b a:running b:running:server default:stopped", ["UserKubeconfig", "b", "b"]),
        ("home=sampan-b a:running b:running", ["Ambiguous"; 3]),
        ("home=sampan-b a:running b:stopped:server", ["SelectedStopped"; 3]),
        ("home=sampan a:running b:stopped:server", ["SelectedStopped"; 3]),
        ("home=sampan-b installed:running b:stopped:server", ["SelectedStopped"; 3]),
        (
            "home=sampan a:running installed:stopped:server",
            ["SelectedStopped", "SelectedStopped", "installed"],
        ),
        ("home=sampan a:running:cluster b:stopped:server", ["a"; 3]),
        ("installed:running default:stopped home=work", ["installed"; 3]),
        ("installed:running a:running", ["Ambiguous", "Ambiguous", "installed"]),
        ("installed:stopped a:running", ["a", "a", "installed"]),
        ("installed:unreadable sampan.yaml default:running", ["default"; 3]),
        // None runs.
        ("", ["NoCluster"; 3]),
        ("home=work", ["UserKubeconfig", "NoCluster", "NoCluster"]),
        ("home=work default:new", ["UserKubeconfig", "default", "default"]),
        ("default:new a:stopped", ["a"; 3]),
        ("installed:new default:new", ["NoCluster", "installed", "installed"]),
        ("home=sampan-b b:stopped:server", ["b"; 3]),
        ("home=work a:stopped", ["Ambiguous", "a", "a"]),
        ("home=sampan installed:stopped:server", ["installed"; 3]),
        ("a:stopped b:stopped", ["Ambiguous"; 3]),
        ("default:stopped a:stopped", ["Ambiguous", "Ambiguous", "default"]),
        ("installed:unreadable", ["installed"; 3]),
        ("installed:unreadable home=work", ["UserKubeconfig", "installed", "installed"]),
        ("installed:unreadable sampan.yaml home=work", ["sampan.yaml", "installed", "installed"]),
        ("installed:unreadable sampan.yaml default:stopped", ["Ambiguous", "default", "default"]),
    ];

    fn outcomes(words: &str, access: Access) -> [String; 3] {
        let (flags, facts) = situation(words);
        [ClusterAccess::Api, ClusterAccess::DataDir, ClusterAccess::Machine].map(|need| {
            match select(need, access, &flags, &facts) {
                Ok(Choice::File(path) | Choice::DataDir(path)) => path.display().to_string(),
                Ok(choice) => format!("{choice:?}"),
                Err(refusal) => format!("{refusal:?}"),
            }
        })
    }

    #[test]
    fn a_flag_comes_first_then_the_environment_then_the_only_cluster_to_mean() {
        for (words, expected) in CASES {
            assert_eq!(outcomes(words, Access::Read), *expected, "{words}");
        }
    }

    #[test]
    fn no_change_goes_to_a_development_cluster_because_the_installed_server_is_down() {
        for (words, expected) in [
            ("installed:stopped a:running", ["Ambiguous", "Ambiguous", "installed"]),
            ("home=sampan-a installed:stopped a:running:server", ["UserKubeconfig", "a", "a"]),
            ("home=sampan installed:stopped a:running:server", ["a", "a", "installed"]),
            ("installed:new a:running", ["a", "a", "installed"]),
            ("default:stopped a:running", ["a"; 3]),
            ("installed:running a:stopped", ["installed"; 3]),
        ] {
            assert_eq!(outcomes(words, Access::Change), expected, "{words}");
        }
    }
}
