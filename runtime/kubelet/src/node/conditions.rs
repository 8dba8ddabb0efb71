//! The node's conditions, from measurements. Pure.

use std::borrow::Cow;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::NodeCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_cri::RuntimeError;

use crate::pod::pressures::Pressures;

/// The measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Observation {
    /// The resources that the node is short of.
    pub pressures: Pressures,
    /// Whether the node is shutting down.
    pub stopping: bool,
    /// How far the clock is behind the servers' clocks, if that is measured.
    pub clock_skew: Option<SignedDuration>,
}

/// With a larger difference certificates, tokens and leases become unreliable.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(60);

/// A condition without its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// Its type.
    pub type_: &'static str,
    /// Whether its status is `True`.
    pub is_true: bool,
    /// The reason, one CamelCase word.
    pub reason: &'static str,
    /// The message.
    pub message: Cow<'static, str>,
}

/// The conditions that follow from the measurements.
pub fn find(measured: &Observation) -> Vec<Condition> {
    let Pressures { memory, disk, pids } = measured.pressures;
    let choose = |type_, is_true, yes: (&'static str, &'static str), no: (&'static str, &'static str)| {
        let (reason, message) = if is_true { yes } else { no };
        Condition { type_, is_true, reason, message: message.into() }
    };
    let mut conditions = vec![
        choose(
            "MemoryPressure",
            memory,
            ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
            ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ),
        choose(
            "DiskPressure",
            disk,
            ("KubeletHasDiskPressure", "kubelet has disk pressure"),
            ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ),
        choose(
            "PIDPressure",
            pids,
            ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
            ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ),
        choose(
            "Ready",
            !measured.stopping,
            ("KubeletReady", "kubelet is posting ready status"),
            ("KubeletNotReady", "node is shutting down"),
        ),
    ];
    if let Some(skew) = measured.clock_skew {
        conditions.push(clock(skew));
    }
    conditions
}

/// Makes the node not ready, because a part of its process is stuck.
pub fn report_stall(conditions: &mut [Condition], problem: String) {
    if let Some(ready) = conditions.iter_mut().find(|condition| condition.type_ == "Ready") {
        (ready.is_true, ready.reason, ready.message) = (false, "KubeletNotReady", problem.into());
    }
}

/// The condition for the runtime of Linux containers, from the result of its check. The node stays ready without
/// that runtime, because it still runs WebAssembly.
pub fn linux_runtime(checked: Result<(), RuntimeError>) -> Condition {
    let (is_true, reason, message) = match checked {
        Ok(()) => (false, "ContainerRuntimeResponds", "the container runtime responds".into()),
        Err(error) => (true, "ContainerRuntimeDoesNotRespond", sampan_util::error::chain(&error).into()),
    };
    Condition { type_: "LinuxRuntimeUnavailable", is_true, reason, message }
}

/// The condition for a read-only disk, with the type and reason of Kubernetes' node problem detector.
pub fn read_only(directory: &Path) -> Condition {
    let message = read_only_message(directory).into();
    Condition { type_: "ReadonlyFilesystem", is_true: true, reason: "FilesystemIsReadOnly", message }
}

/// The condition for a clock that shows this time; `None` if it is set.
pub fn unset_clock(now: Timestamp) -> Option<Condition> {
    let message = "the clock is not set, so this machine starts no runs of CronJobs by itself".into();
    let condition = Condition { type_: "ClockUnset", is_true: true, reason: "ClockIsNotSet", message };
    (!sampan_clock::is_set(now)).then_some(condition)
}

/// The condition for damaged files that could not be repaired; `None` without any.
pub fn data_damaged(findings: &[String]) -> Option<Condition> {
    let (first, others) = findings.split_first()?;
    let message = match others.len() {
        0 => first.clone(),
        count => format!("{first}; 'sampan health' on the node names {count} more"),
    };
    Some(Condition {
        type_: "DataDamaged",
        is_true: true,
        reason: "FileCannotBeRepaired",
        message: message.into(),
    })
}

/// What it means that the disk of a directory is read-only.
pub fn read_only_message(directory: &Path) -> String {
    format!(
        "the disk of {} is read-only, as after an I/O error (see dmesg); pods go on, but nothing is stored",
        directory.display()
    )
}

/// Adds the disk's largest users to the message of `DiskPressure`.
pub fn name_disk_users(conditions: &mut [Condition], users: &str) {
    for condition in
        conditions.iter_mut().filter(|condition| condition.type_ == "DiskPressure" && condition.is_true)
    {
        condition.message = format!("{}; {users}", condition.message).into();
    }
}

/// The condition `ClockSkew` for a difference to the servers' clocks.
fn clock(skew: SignedDuration) -> Condition {
    let type_ = "ClockSkew";
    if skew.abs() <= MAX_SKEW {
        let message = "the clock agrees with the servers'".into();
        return Condition { type_, is_true: false, reason: "ClockAgreesWithServers", message };
    }
    let side = if skew.is_negative() { "ahead of" } else { "behind" };
    let message =
        format!("the clock is about {} {side} the servers'", approximate_duration(skew.unsigned_abs()))
            .into();
    Condition { type_, is_true: true, reason: "ClockDiffersFromServers", message }
}

/// A time span in words. Clocks are often wrong by whole hours or years, so the text does not change near those.
fn approximate_duration(span: std::time::Duration) -> String {
    let seconds = span.as_secs();
    let units = [(365 * 86_400, "year"), (86_400, "day"), (3600, "hour")];
    let fitting = units.into_iter().find(|(length, _)| seconds >= length + length * 3 / 4);
    let (length, unit) = fitting.unwrap_or((60, "minute"));
    let count = seconds.saturating_add(length / 2) / length;
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// The conditions with their times: a condition that has not changed keeps its transition time.
pub fn with_timestamps(
    conditions: &[Condition],
    known: &[NodeCondition],
    now: Timestamp,
) -> Vec<NodeCondition> {
    conditions
        .iter()
        .map(|condition| {
            let status = if condition.is_true { "True" } else { "False" };
            let since = known
                .iter()
                .find(|known| known.type_ == condition.type_ && known.status == status)
                .and_then(|known| known.last_transition_time.clone());
            NodeCondition {
                type_: condition.type_.into(),
                status: status.into(),
                reason: Some(condition.reason.into()),
                message: Some(condition.message.to_string()),
                last_heartbeat_time: Some(Time(now)),
                last_transition_time: Some(since.unwrap_or(Time(now))),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(measured: Observation) -> Vec<&'static str> {
        find(&measured).iter().filter(|condition| condition.is_true).map(|f| f.type_).collect()
    }

    #[test]
    fn conditions_report_what_the_node_is_short_of() {
        assert_eq!(holding(Observation::default()), ["Ready"]);
        let pressures = Pressures { memory: true, disk: true, pids: true };
        assert_eq!(
            holding(Observation { pressures, ..Observation::default() }),
            ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"]
        );
        assert!(holding(Observation { stopping: true, ..Observation::default() }).is_empty());
    }

    #[test]
    fn a_clock_that_differs_from_the_servers_is_reported() {
        let known = |seconds| {
            let skew = Some(SignedDuration::from_secs(seconds));
            let conditions = find(&Observation { clock_skew: skew, ..Observation::default() });
            let clock = conditions.into_iter().find(|f| f.type_ == "ClockSkew").unwrap();
            (clock.is_true, clock.message.into_owned())
        };
        assert!(find(&Observation::default()).iter().all(|f| f.type_ != "ClockSkew"));
        assert_eq!(known(-60), (false, "the clock agrees with the servers'".into()));
        assert_eq!(known(61), (true, "the clock is about 1 minute behind the servers'".into()));
        assert_eq!(known(-7100), (true, "the clock is about 2 hours ahead of the servers'".into()));
        assert_eq!(known(90_000_000).1, "the clock is about 3 years behind the servers'");
        for (whole, text) in [(3600, "60 minutes"), (7200, "2 hours"), (6 * 365 * 86_400, "6 years")] {
            for measured in [whole - 1, whole, whole + 1] {
                assert_eq!(known(measured).1, format!("the clock is about {text} behind the servers'"));
            }
        }
    }

    #[test]
    fn a_condition_keeps_the_time_of_its_last_change() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let first = with_timestamps(&find(&Observation::default()), &[], at(1));
        let second = with_timestamps(&find(&Observation::default()), &first, at(9));
        assert!(second.iter().all(|c| c.last_transition_time == Some(Time(at(1)))));
        assert!(second.iter().all(|c| c.last_heartbeat_time == Some(Time(at(9)))));
        let stopping = Observation { stopping: true, ..Observation::default() };
        let third = with_timestamps(&find(&stopping), &second, at(20));
        let ready = third.iter().find(|c| c.type_ == "Ready").unwrap();
        assert_eq!(ready.last_transition_time, Some(Time(at(20))));
    }
}
