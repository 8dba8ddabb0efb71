//! What pods may not do at each level, in the words of Kubernetes' Pod Security Standards.

use std::collections::BTreeSet;

use sampan_api::meta::ObjectMeta;
use serde_json::Value;

use super::policy::{Level, Rules};
use sampan_kinds::validation::view::{flag, int, is_set, list, member, opt_text, part, text, texts};

/// A pod or a pod's template.
#[derive(Clone, Copy)]
struct Pod<'a> {
    annotations: ObjectMeta<'a>,
    spec: &'a Value,
    level: Level,
    /// The minor version of the rules; none for the latest.
    minor: Option<u32>,
}

/// Why a pod is not allowed: a short name, and which part of the pod violates the rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) reason: &'static str,
    detail: String,
}

type Check = fn(Pod<'_>) -> Option<Violation>;

/// The checks of the baseline, each with the version that brought it.
const BASELINE: &[(u32, Check)] = &[
    (0, app_armor),
    (0, capabilities),
    (0, host_namespaces),
    (0, host_paths),
    (0, host_ports),
    (34, probe_hosts),
    (0, privileged),
    (0, proc_mount),
    (0, selinux),
    (19, seccomp),
    (0, sysctls),
    (0, host_process),
];

/// What the restricted level adds.
const RESTRICTED: &[(u32, Check)] = &[
    (8, privilege_escalation),
    (22, all_capabilities),
    (0, volumes),
    (0, non_root),
    (23, root_user),
    (19, any_seccomp),
];

const HARMLESS_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

const HARMLESS_SYSCTLS: &[&str] = &[
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Sysctls that are allowed from version 1.37 of the rules on.
const HARMLESS_SYSCTLS_SINCE_37: &[&str] =
    &["net.ipv4.tcp_notsent_lowat", "net.ipv4.tcp_slow_start_after_idle"];

const VOLUMES: &[&str] = &[
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// What a pod (or a template) does that the rules do not allow.
pub(super) fn violations(rules: Rules, pod: &Value) -> Vec<Violation> {
    let pod = Pod {
        annotations: ObjectMeta::of(pod),
        spec: member(pod, "spec"),
        level: rules.level,
        minor: rules.minor,
    };
    let checks = match rules.level {
        Level::Privileged => return Vec::new(),
        Level::Baseline => BASELINE.iter().chain(&[]),
        Level::Restricted => BASELINE.iter().chain(RESTRICTED),
    };
    let known = checks.filter(|(since, _)| rules.minor.is_none_or(|minor| minor >= *since));
    known.filter_map(|(_, check)| check(pod)).collect()
}

/// Violations as one sentence: `hostPort (container "a" uses hostPort 80), privileged (...)`.
pub(super) fn describe(violations: &[Violation]) -> String {
    let texts: Vec<String> = violations
        .iter()
        .map(
            |Violation { reason, detail }| {
                if detail.is_empty() { (*reason).to_owned() } else { format!("{reason} ({detail})") }
            },
        )
        .collect();
    texts.join(", ")
}

fn violation(reason: &'static str, detail: String) -> Option<Violation> {
    Some(Violation { reason, detail })
}

impl<'a> Pod<'a> {
    fn containers(self) -> impl Iterator<Item = &'a Value> {
        let lists = ["initContainers", "containers", "ephemeralContainers"];
        lists.into_iter().flat_map(move |name| list(self.spec, name))
    }

    /// The names of containers of which something holds.
    fn which(self, holds: impl Fn(&'a Value) -> bool) -> Vec<&'a str> {
        self.containers()
            .filter(|container| holds(container))
            .map(|container| text(container, "name"))
            .collect()
    }

    fn security(self) -> &'a Value {
        member(self.spec, "securityContext")
    }

    fn is_windows(self) -> bool {
        text(member(self.spec, "os"), "name") == "windows"
    }

    /// Whether root in the pod is an unprivileged user on the node.
    fn has_own_users(self) -> bool {
        flag(self.spec, "hostUsers") == Some(false)
    }
}

fn security(container: &Value) -> &Value {
    member(container, "securityContext")
}

fn quoted<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| format!("\"{name}\"")).collect();
    names.join(", ")
}

/// `container "a"`, `containers "a", "b"`.
fn quoted_names(names: &[&str]) -> String {
    format!("{} {}", plural(names.len(), "container", "containers"), quoted(names.iter().copied()))
}

fn plural<'a>(count: usize, one: &'a str, many: &'a str) -> &'a str {
    if count == 1 { one } else { many }
}

/// `pod and container "a"`; `None` where there is none.
fn setters(pod: bool, containers: &[&str]) -> Option<String> {
    let pod = pod.then(|| "pod".to_owned());
    let containers = (!containers.is_empty()).then(|| quoted_names(containers));
    let all: Vec<String> = pod.into_iter().chain(containers).collect();
    (!all.is_empty()).then(|| all.join(" and "))
}

/// Which parts of a pod set forbidden values in their security contexts, and the values.
fn forbidden_values<'a>(
    pod: Pod<'a>,
    value: impl Fn(&'a Value) -> Option<&'a str>,
) -> Option<(String, BTreeSet<&'a str>)> {
    let containers = pod.which(|container| value(security(container)).is_some());
    let who = setters(value(pod.security()).is_some(), &containers)?;
    let values = pod.containers().map(security).chain([pod.security()]).filter_map(&value);
    Some((who, values.collect()))
}

fn app_armor(pod: Pod<'_>) -> Option<Violation> {
    let allowed = |ty: &str| matches!(ty, "RuntimeDefault" | "Localhost");
    let set = forbidden_values(pod, |at| {
        part(at, "appArmorProfile").map(|profile| text(profile, "type")).filter(|ty| !allowed(ty))
    });
    let annotations: BTreeSet<String> = pod
        .annotations
        .annotations()
        .into_iter()
        .flatten()
        .filter(|(key, _)| key.starts_with("container.apparmor.security.beta.kubernetes.io/"))
        .map(|(key, value)| (key, value.as_str().unwrap_or_default()))
        .filter(|(_, value)| !matches!(*value, "" | "runtime/default") && !value.starts_with("localhost/"))
        .map(|(key, value)| format!("{key}=\"{value}\""))
        .collect();
    let (mut who, values) = set.map(|(who, values)| (vec![who], values)).unwrap_or_default();
    if !annotations.is_empty() {
        who.push(plural(annotations.len(), "annotation", "annotations").to_owned());
    }
    let values: Vec<&str> = values.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    let reason = plural(values.len(), "forbidden AppArmor profile", "forbidden AppArmor profiles");
    (!who.is_empty())
        .then(|| format!("{} must not set AppArmor profile type to {}", who.join(" and "), quoted(values)))
        .and_then(|detail| violation(reason, detail))
}

fn added(container: &Value) -> impl Iterator<Item = &str> {
    texts(member(security(container), "capabilities"), "add")
}

fn capabilities(pod: Pod<'_>) -> Option<Violation> {
    // The restricted level has a stricter check.
    let harmful = |capability: &&str| !HARMLESS_CAPABILITIES.contains(capability);
    let bad = pod.which(|container| added(container).any(|capability| harmful(&capability)));
    if bad.is_empty() || pod.level == Level::Restricted {
        return None;
    }
    let all: BTreeSet<&str> = pod.containers().flat_map(added).filter(harmful).collect();
    let detail = format!(
        "{} must not include {} in securityContext.capabilities.add",
        quoted_names(&bad),
        quoted(all)
    );
    violation("non-default capabilities", detail)
}

fn host_namespaces(pod: Pod<'_>) -> Option<Violation> {
    let used = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|name| is_set(pod.spec, name));
    let used: Vec<String> = used.map(|name| format!("{name}=true")).collect();
    if used.is_empty() { None } else { violation("host namespaces", used.join(", ")) }
}

fn host_paths(pod: Pod<'_>) -> Option<Violation> {
    let volumes = list(pod.spec, "volumes").iter().filter(|volume| part(volume, "hostPath").is_some());
    let names: Vec<&str> = volumes.map(|volume| text(volume, "name")).collect();
    if names.is_empty() || pod.level == Level::Restricted {
        return None;
    }
    violation("hostPath volumes", format!("{} {}", plural(names.len(), "volume", "volumes"), quoted(names)))
}

fn host_ports(pod: Pod<'_>) -> Option<Violation> {
    let ports = |container| {
        list(container, "ports").iter().filter_map(|port| int(port, "hostPort")).filter(|p| *p != 0)
    };
    let bad = pod.which(|container| ports(container).next().is_some());
    let all: BTreeSet<String> = pod.containers().flat_map(ports).map(|port| port.to_string()).collect();
    if bad.is_empty() {
        return None;
    }
    let (uses, what) = (plural(bad.len(), "uses", "use"), plural(all.len(), "hostPort", "hostPorts"));
    let all: Vec<String> = all.into_iter().collect();
    violation("hostPort", format!("{} {uses} {what} {}", quoted_names(&bad), all.join(", ")))
}

fn probe_hosts(pod: Pod<'_>) -> Option<Violation> {
    fn hosts(container: &Value) -> impl Iterator<Item = &str> {
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|name| member(container, name));
        let hooks = ["postStart", "preStop"].map(|name| member(member(container, "lifecycle"), name));
        let ways = |handler| ["httpGet", "tcpSocket"].map(|name| text(member(handler, name), "host"));
        probes.into_iter().chain(hooks).flat_map(ways).filter(|host| !host.is_empty())
    }
    let mut bad = pod.which(|container| hosts(container).next().is_some());
    bad.sort_unstable();
    let all: BTreeSet<&str> = pod.containers().flat_map(hosts).collect();
    if bad.is_empty() {
        return None;
    }
    let what = plural(all.len(), "probe or lifecycle host", "probe or lifecycle hosts");
    let uses = plural(bad.len(), "uses", "use");
    violation("probe or lifecycle host", format!("{} {uses} {what} {}", quoted_names(&bad), quoted(all)))
}

fn privileged(pod: Pod<'_>) -> Option<Violation> {
    let bad = pod.which(|container| is_set(security(container), "privileged"));
    if bad.is_empty() {
        return None;
    }
    violation("privileged", format!("{} must not set securityContext.privileged=true", quoted_names(&bad)))
}

fn proc_mount(pod: Pod<'_>) -> Option<Violation> {
    if pod.has_own_users() && pod.level == Level::Baseline {
        return None;
    }
    let kind = |container| opt_text(security(container), "procMount").filter(|kind| *kind != "Default");
    let bad = pod.which(|container| kind(container).is_some());
    let all: BTreeSet<&str> = pod.containers().filter_map(kind).collect();
    if bad.is_empty() {
        return None;
    }
    violation(
        "procMount",
        format!("{} must not set securityContext.procMount to {}", quoted_names(&bad), quoted(all)),
    )
}

fn selinux(pod: Pod<'_>) -> Option<Violation> {
    let allowed = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
    let options = |at| member(at, "seLinuxOptions");
    let bad = |at| {
        let options = options(at);
        !allowed.contains(&text(options, "type"))
            || !text(options, "user").is_empty()
            || !text(options, "role").is_empty()
    };
    let who = setters(bad(pod.security()), &pod.which(|container| bad(security(container))))?;
    let all: Vec<&Value> = pod.containers().map(security).chain([pod.security()]).map(options).collect();
    let types: BTreeSet<&str> =
        all.iter().map(|at| text(at, "type")).filter(|ty| !allowed.contains(ty)).collect();
    let mut what = Vec::new();
    if !types.is_empty() {
        what.push(format!("{} {}", plural(types.len(), "type", "types"), quoted(types)));
    }
    for name in ["user", "role"] {
        if all.iter().any(|at| !text(at, name).is_empty()) {
            what.push(format!("{name} may not be set"));
        }
    }
    violation(
        "seLinuxOptions",
        format!("{who} set forbidden securityContext.seLinuxOptions: {}", what.join("; ")),
    )
}

fn profile(at: &Value) -> Option<&str> {
    part(at, "seccompProfile").map(|profile| text(profile, "type"))
}

fn is_confined(profile: &str) -> bool {
    matches!(profile, "RuntimeDefault" | "Localhost")
}

fn unconfined(pod: Pod<'_>) -> Option<Violation> {
    let (who, values) = forbidden_values(pod, |at| profile(at).filter(|profile| !is_confined(profile)))?;
    let detail = format!("{who} must not set securityContext.seccompProfile.type to {}", quoted(values));
    violation("seccompProfile", detail)
}

fn seccomp(pod: Pod<'_>) -> Option<Violation> {
    unconfined(pod).filter(|_| pod.level == Level::Baseline)
}

fn sysctls(pod: Pod<'_>) -> Option<Violation> {
    let names = list(pod.security(), "sysctls").iter().map(|sysctl| text(sysctl, "name"));
    let newer = if pod.minor.is_none_or(|minor| minor >= 37) { HARMLESS_SYSCTLS_SINCE_37 } else { &[] };
    let bad: Vec<&str> =
        names.filter(|name| !HARMLESS_SYSCTLS.contains(name) && !newer.contains(name)).collect();
    if bad.is_empty() { None } else { violation("forbidden sysctls", bad.join(", ")) }
}

fn host_process(pod: Pod<'_>) -> Option<Violation> {
    let bad = |at| is_set(member(at, "windowsOptions"), "hostProcess");
    let who = setters(bad(pod.security()), &pod.which(|container| bad(security(container))))?;
    violation("hostProcess", format!("{who} must not set securityContext.windowsOptions.hostProcess=true"))
}

fn privilege_escalation(pod: Pod<'_>) -> Option<Violation> {
    let bad = pod.which(|container| flag(security(container), "allowPrivilegeEscalation") != Some(false));
    if bad.is_empty() || pod.is_windows() {
        return None;
    }
    let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", quoted_names(&bad));
    violation("allowPrivilegeEscalation != false", detail)
}

fn all_capabilities(pod: Pod<'_>) -> Option<Violation> {
    let dropped =
        |container| texts(member(security(container), "capabilities"), "drop").any(|name| name == "ALL");
    let harmful = |capability: &&str| *capability != "NET_BIND_SERVICE";
    let keep = pod.which(|container| !dropped(container));
    let add = pod.which(|container| added(container).any(|capability| harmful(&capability)));
    let all: BTreeSet<&str> = pod.containers().flat_map(added).filter(harmful).collect();
    let mut detail = Vec::new();
    if !keep.is_empty() {
        detail.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", quoted_names(&keep)));
    }
    if !add.is_empty() {
        let all = quoted(all);
        detail.push(format!(
            "{} must not include {all} in securityContext.capabilities.add",
            quoted_names(&add)
        ));
    }
    if detail.is_empty() || pod.is_windows() {
        None
    } else {
        violation("unrestricted capabilities", detail.join("; "))
    }
}

fn volumes(pod: Pod<'_>) -> Option<Violation> {
    let source = |volume: &'_ Value| -> Option<String> {
        let mut sources = volume.as_object()?.keys().filter(|key| *key != "name");
        Some(sources.next().map_or("unknown", String::as_str).to_owned())
    };
    let bad =
        list(pod.spec, "volumes").iter().filter_map(|volume| Some((text(volume, "name"), source(volume)?)));
    let bad: Vec<(&str, String)> = bad.filter(|(_, source)| !VOLUMES.contains(&source.as_str())).collect();
    let types: BTreeSet<&str> = bad.iter().map(|(_, source)| source.as_str()).collect();
    if bad.is_empty() {
        return None;
    }
    let (noun, uses) = (plural(bad.len(), "volume", "volumes"), plural(bad.len(), "uses", "use"));
    let what = plural(types.len(), "restricted volume type", "restricted volume types");
    let names = quoted(bad.iter().map(|(name, _)| *name));
    violation("restricted volume types", format!("{noun} {names} {uses} {what} {}", quoted(types)))
}

fn non_root(pod: Pod<'_>) -> Option<Violation> {
    if pod.has_own_users() {
        return None;
    }
    let said = |at| flag(at, "runAsNonRoot");
    let bad = pod.which(|container| said(security(container)) == Some(false));
    let detail = match setters(said(pod.security()) == Some(false), &bad) {
        Some(who) => format!("{who} must not set securityContext.runAsNonRoot=false"),
        None if said(pod.security()) == Some(true) => return None,
        None => {
            let silent = pod.which(|container| said(security(container)).is_none());
            if silent.is_empty() {
                return None;
            }
            format!("pod or {} must set securityContext.runAsNonRoot=true", quoted_names(&silent))
        }
    };
    violation("runAsNonRoot != true", detail)
}

fn root_user(pod: Pod<'_>) -> Option<Violation> {
    let bad = |at| int(at, "runAsUser") == Some(0);
    let who = setters(bad(pod.security()), &pod.which(|container| bad(security(container))))?;
    if pod.has_own_users() {
        None
    } else {
        violation("runAsUser=0", format!("{who} must not set runAsUser=0"))
    }
}

fn any_seccomp(pod: Pod<'_>) -> Option<Violation> {
    if pod.is_windows() {
        return None;
    }
    unconfined(pod).or_else(|| {
        let silent = pod.which(|container| profile(security(container)).is_none());
        if silent.is_empty() || profile(pod.security()).is_some() {
            return None;
        }
        let detail = format!(
            "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
            quoted_names(&silent)
        );
        violation("seccompProfile", detail)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn said(level: Level, spec: Value) -> String {
        describe(&violations(Rules { level, minor: None }, &json!({"spec": spec})))
    }

    #[test]
    fn a_plain_pod_is_fine_until_the_level_is_restricted() {
        let plain = json!({"containers": [{"name": "a"}, {"name": "b"}]});
        assert_eq!(said(Level::Baseline, plain.clone()), "");
        assert_eq!(
            said(Level::Restricted, plain),
            "allowPrivilegeEscalation != false (containers \"a\", \"b\" must set \
             securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (containers \"a\", \"b\" must set \
             securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or containers \"a\", \"b\" must set \
             securityContext.runAsNonRoot=true), seccompProfile (pod or containers \"a\", \"b\" must set \
             securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
        );
        let modest = json!({
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "volumes": [{"name": "v", "emptyDir": {}}],
            "containers": [{"name": "a", "securityContext": {"allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}}}],
        });
        assert_eq!(said(Level::Restricted, modest), "");
    }

    #[test]
    fn each_way_to_the_node_is_named() {
        let one = |container: Value| {
            let mut container = container;
            container["name"] = json!("a");
            json!({"containers": [container]})
        };
        for (spec, expected) in [
            (
                json!({"hostNetwork": true, "hostPID": true}),
                "host namespaces (hostNetwork=true, hostPID=true)",
            ),
            (json!({"volumes": [{"name": "v", "hostPath": {}}]}), "hostPath volumes (volume \"v\")"),
            (
                one(json!({"ports": [{"hostPort": 80}, {"hostPort": 81}]})),
                "hostPort (container \"a\" uses hostPorts 80, 81)",
            ),
            (
                one(json!({"securityContext": {"privileged": true}})),
                "privileged (container \"a\" must not set securityContext.privileged=true)",
            ),
            (
                one(json!({"securityContext": {"capabilities": {"add": ["SYS_ADMIN"]}}})),
                "non-default capabilities (container \"a\" must not include \"SYS_ADMIN\" in securityContext.capabilities.add)",
            ),
            (
                json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
                "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
            ),
            (json!({"securityContext": {"sysctls": [{"name": "kernel.x"}]}}), "forbidden sysctls (kernel.x)"),
            (
                json!({"securityContext": {"seLinuxOptions": {"type": "spc_t", "user": "u"}}}),
                "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
            ),
            (
                one(json!({"livenessProbe": {"httpGet": {"host": "h"}}})),
                "probe or lifecycle host (container \"a\" uses probe or lifecycle host \"h\")",
            ),
            (
                json!({"securityContext": {"appArmorProfile": {"type": "Unconfined"}}}),
                "forbidden AppArmor profile (pod must not set AppArmor profile type to \"Unconfined\")",
            ),
        ] {
            assert_eq!(said(Level::Baseline, spec.clone()), expected, "{spec}");
        }
        assert_eq!(
            said(
                Level::Restricted,
                json!({"volumes": [{"name": "v", "hostPath": {}}], "securityContext": {"runAsUser": 0}})
            ),
            "restricted volume types (volume \"v\" uses restricted volume type \"hostPath\"), runAsUser=0 (pod must not set \
             runAsUser=0)"
        );
    }

    #[test]
    fn a_sysctl_is_allowed_from_the_version_that_added_it() {
        let pod = json!({"spec": {"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_notsent_lowat"}]}}});
        for (minor, expected) in [(Some(36), 1), (Some(37), 0), (None, 0)] {
            assert_eq!(
                violations(Rules { level: Level::Baseline, minor }, &pod).len(),
                expected,
                "{minor:?}"
            );
        }
    }
}
