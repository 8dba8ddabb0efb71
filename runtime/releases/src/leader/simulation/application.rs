//! The versions of a simulated application: a web server, an uploader that needs the link, a migration, and hooks.
//!
//! The arguments of a container are the name of its work and how it behaves.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::model::package::Rendering;
use crate::model::state::{Bundle, Naming, Origin, Revision};

/// The behaviour of a container whose image is missing.
pub(super) const NEVER_STARTS: &str = "never starts";

/// What is wrong with a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Defect {
    #[default]
    None,
    /// Its web server never gets ready.
    Web,
    /// Its web server breaks during the probation.
    LateWeb,
    /// Its web server is ready, and fails every request.
    Calls,
    /// Its web server never starts.
    NoWeb,
    /// None of its containers ever starts.
    NoImage,
    Migration,
    /// Its migration takes longer than `readyTimeout`.
    SlowMigration,
    PreHook,
    PostHook,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Edition {
    pub(super) number: u64,
    /// The format of the data after its migration.
    pub(super) schema: u64,
    pub(super) defect: Defect,
    pub(super) has_hooks: bool,
    /// These two are about the Job of its migration.
    pub(super) has_ttl: bool,
    pub(super) is_suspended: bool,
}

fn template(work: &str, behaviour: &str) -> Value {
    let container = json!({"name": "main", "image": "main", "args": [work, behaviour], "volumeMounts": [{"name": "data"}]});
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
    json!({"spec": {"containers": [container], "volumes": [volume], "restartPolicy": "Never"}})
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

fn job(name: &str, work: &str, behaviour: &str) -> Value {
    object("batch/v1", "Job", name, json!({"backoffLimit": 0, "template": template(work, behaviour)}))
}

/// The work and the behaviour in the spec of a Job or a Deployment.
pub(super) fn program(spec: &Value) -> (&str, &str) {
    let arguments = &spec["template"]["spec"]["containers"][0]["args"];
    (arguments[0].as_str().unwrap(), arguments[1].as_str().unwrap())
}

impl Edition {
    /// A good version whose number is also its schema.
    pub(super) fn new(number: u64) -> Self {
        Self { number, schema: number, ..Self::default() }
    }

    pub(super) fn with(self, defect: Defect) -> Self {
        Self { defect, ..self }
    }

    pub(super) fn bundle(&self) -> Bundle {
        let version = format!("{}.0.0", self.number);
        let digest = format!("sha256:{}", self.number);
        Bundle { version, record: digest.clone(), digest, origin: Origin::File, refusal: None }
    }

    pub(super) fn revision(&self) -> Revision {
        Revision {
            bundle: self.bundle(),
            variables: String::new(),
            naming: Naming::Pinned,
            pinned: BTreeSet::new(),
        }
    }

    /// The work of its Job.
    pub(super) fn migration(&self) -> String {
        format!("migrate to {}", self.schema)
    }

    pub(super) fn web(&self) -> Value {
        let behaviour = match self.defect {
            Defect::Web => "fails",
            Defect::LateWeb => "fails late",
            Defect::Calls => "fails its calls",
            Defect::NoWeb | Defect::NoImage => NEVER_STARTS,
            _ => "works",
        };
        let template = template(&format!("serve {}", self.number), behaviour);
        object("apps/v1", "Deployment", "web", json!({"template": template}))
    }

    fn hook(&self, name: &str, event: &str, fails: bool) -> Value {
        let behaviour = match self.defect {
            Defect::NoImage => NEVER_STARTS,
            _ if fails => "fails",
            _ => "works",
        };
        let mut hook = job(name, &format!("{name} {}", self.number), behaviour);
        hook["metadata"]["annotations"] =
            json!({"helm.sh/hook": event, "helm.sh/hook-delete-policy": "hook-succeeded,hook-failed"});
        hook
    }

    pub(super) fn render(&self) -> Rendering {
        let behaviour = match self.defect {
            Defect::Migration => "fails",
            Defect::SlowMigration => "is slow",
            Defect::NoImage => NEVER_STARTS,
            _ => "works",
        };
        let mut migration = job("migrate", &self.migration(), behaviour);
        migration["spec"]["suspend"] = json!(self.is_suspended);
        if self.has_ttl {
            migration["spec"]["ttlSecondsAfterFinished"] = json!(0);
        }
        let mut uploader = object("apps/v1", "Deployment", "uploader", json!({}));
        uploader["spec"]["template"] = template("upload", "needs the link");
        uploader["spec"]["template"]["spec"]["volumes"] = json!([]);

        let mut rendering = Rendering::default();
        rendering.objects =
            vec![object("v1", "PersistentVolumeClaim", "data", json!({})), self.web(), uploader, migration];
        if self.has_hooks {
            rendering.hooks = vec![
                self.hook("prepare", "pre-install,pre-upgrade", self.defect == Defect::PreHook),
                self.hook("announce", "post-install,post-upgrade", self.defect == Defect::PostHook),
                self.hook("return", "pre-rollback", false),
            ];
        }
        rendering
    }
}
