//! What identifies a run, and how its Job and its pods carry that.

use jiff::Timestamp;
use sampan_api::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The annotation of a Job with its [`Run`], and of a pod with its [`Attempt`].
pub const ANNOTATION: &str = "sampan.dev/run";
/// The annotation of a Job whose applier has recorded its outcome. Until then, a Job with a [`Run`] outlasts its time to live.
pub const RECORDED: &str = "sampan.dev/run-recorded";

/// The fields of a Job's spec that say how it is run. Changing them makes no other run of it.
const CONTROLS: [&str; 5] =
    ["suspend", "ttlSecondsAfterFinished", "parallelism", "activeDeadlineSeconds", "backoffLimit"];
/// The number of hexadecimal digits of a digest of inputs.
const DIGITS: usize = 16;

/// The identity of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// Whose run it is: `cronjob/NAME`, `release/UID`, or `job/ID` for any other Job.
    pub series: String,
    /// Which of them it is: the scheduled time, or the name of a Job or hook with a digest of its inputs.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The name of its Job, or of a Pod without one. A copy under another name is not this run.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub object: String,
    /// The number of the update that asks for it. A run with a higher number than the node knows is a new one.
    #[serde(skip_serializing_if = "is_zero")]
    pub serial: u64,
    /// The number of an earlier update whose run has an unknown outcome. If that has succeeded, so has this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumes: Option<u64>,
    /// From when it may have been started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<Timestamp>,
    /// Present in a hook.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub direction: Option<Direction>,
    /// The copy of claims that takes back the run's work if it is put back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
}

/// The hooks of an update and those of its rollback take back each other's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// A hook of an installation or an upgrade.
    Forward,
    /// A hook of a rollback.
    Back,
}

/// What a pod tells its node: its run, and how many attempts that allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The run.
    #[serde(flatten)]
    pub run: Run,
    /// The pod's part of an indexed Job. The limits then hold for that part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// How many attempts must succeed.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub completions: u32,
    /// How many may run at a time.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub parallelism: u32,
    /// How many may fail before another one; `None` if only the Job's controller can tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// The claims that the pod mounts. The node reads them from the pod's spec.
    #[serde(skip)]
    pub claims: Vec<String>,
}

fn one() -> u32 {
    1
}

fn is_one(number: &u32) -> bool {
    *number == 1
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Run {
    /// The prefix of the series of a CronJob.
    pub const OF_CRON_JOB: &str = "cronjob/";
    /// The prefix of the series of a Release.
    pub const OF_RELEASE: &str = "release/";
    /// The prefix of the series of a single Job.
    pub const OF_JOB: &str = "job/";

    /// The run that a Job is, or a Pod without one.
    pub fn of(object: &Value) -> Option<Self> {
        let metadata = meta::ObjectMeta::of(object);
        Self::parse(metadata.annotation(ANNOTATION)?, metadata.name())
    }

    /// The run in the annotation of the object with this name.
    pub fn parse(annotation: &str, object: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok().filter(|run: &Self| run.object == object)
    }

    /// Makes a Job, or a Pod that is not retried, this run.
    pub fn annotate(&self, object: &mut Value) {
        let run = Self { object: meta::ObjectMeta::of(object).name().to_owned(), ..self.clone() };
        let annotation = if object.get("kind").is_some_and(|kind| kind == "Pod") {
            Attempt { retries: Some(0), ..Attempt::new(run) }.annotation()
        } else {
            serde_json::to_string(&run).unwrap_or_default()
        };
        meta::set_annotation(object, ANNOTATION, &annotation);
    }

    /// Whether both are the same run.
    pub fn is(&self, other: &Self) -> bool {
        self.series == other.series && self.name == other.name && self.serial == other.serial
    }
}

impl Attempt {
    /// An attempt at a run that needs one success.
    pub fn new(run: Run) -> Self {
        Self { run, index: None, completions: 1, parallelism: 1, retries: None, claims: Vec::new() }
    }

    /// The attempt in the annotation of a pod. `object` is the name of its Job, or else its own.
    pub fn parse(annotation: &str, object: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok().filter(|attempt: &Self| attempt.run.object == object)
    }

    /// The value of that annotation.
    pub fn annotation(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// The digest of a Job's inputs: its spec, and those of its `settings` that it names, if it has a time to live. Such a Job is
/// written to be applied again and again, while any other stays as the proof of its work. The `salt` keeps readers from
/// testing guesses of a Secret.
pub fn inputs<'a>(job: &Value, settings: impl IntoIterator<Item = &'a Value>, salt: &str) -> String {
    let mut spec = job.get("spec").cloned().unwrap_or_default();
    let has_ttl = spec.get("ttlSecondsAfterFinished").is_some_and(Value::is_number);
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|field, _| !CONTROLS.contains(&field.as_str()));
    }
    let mut digest = Sha256::new().chain_update(salt).chain_update(spec.to_string());
    if has_ttl {
        for object in settings {
            let is_setting = object.get("kind").is_some_and(|kind| kind == "ConfigMap" || kind == "Secret");
            let metadata = meta::ObjectMeta::of(object);
            let is_beside = metadata.namespace() == meta::ObjectMeta::of(job).namespace();
            if is_setting && is_beside && sampan_readiness::references::refers_to(&spec, metadata.name()) {
                for field in ["data", "binaryData", "stringData"] {
                    digest.update(object.get(field).unwrap_or(&Value::Null).to_string());
                }
            }
        }
    }
    let mut digits = sampan_util::hex::encode(&digest.finalize());
    digits.truncate(DIGITS);
    digits
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_are_inputs_only_of_a_job_with_a_time_to_live_that_names_them() {
        let digest = |mut spec: Value, name: &str, value: &str| {
            spec["template"] =
                json!({"spec": {"containers": [{"envFrom": [{"secretRef": {"name": "db"}}]}]}});
            let secret = json!({"kind": "Secret", "metadata": {"name": name}, "stringData": {"a": value}});
            inputs(&json!({"spec": spec}), [&secret], "salt")
        };
        let expiring = || json!({"ttlSecondsAfterFinished": 0});
        assert_ne!(digest(expiring(), "db", "1"), digest(expiring(), "db", "2"));
        assert_eq!(digest(expiring(), "other", "1"), digest(expiring(), "other", "2"));
        assert_eq!(
            digest(json!({}), "db", "1"),
            digest(json!({"suspend": true, "backoffLimit": 1}), "db", "2")
        );
        assert_ne!(digest(json!({}), "db", "1"), digest(json!({"completions": 2}), "db", "1"));
    }

    #[test]
    fn a_pod_carries_its_run_and_has_no_retries_and_its_copy_has_no_run() {
        let run = Run { series: "release/a".into(), name: "seed".into(), serial: 3, ..Run::default() };
        let mut pod = json!({"kind": "Pod", "metadata": {"name": "seed"}});
        run.annotate(&mut pod);
        let annotation = pod["metadata"]["annotations"][ANNOTATION].as_str().unwrap();
        let attempt = Attempt::parse(annotation, "seed").unwrap();
        assert!(attempt.run.is(&run) && attempt.retries == Some(0));
        assert_eq!(Run::of(&pod), Some(attempt.run));
        assert_eq!(Attempt::parse(annotation, "debug"), None);
    }
}
