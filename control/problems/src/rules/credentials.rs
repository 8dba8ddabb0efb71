//! Certificates near their end that sampan cannot renew: those in Secrets, and those of users.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::fields::{after, items, name_of, problem, text, time};
use crate::Severity::Warning;
use crate::inspection::Relation;
use crate::{Inspection, ObjectName, Problem};

/// The field selector of the Secrets that have a rule.
pub const TLS_SECRETS: &str = "type=kubernetes.io/tls";
/// The annotation of a Secret with the reason why ACME has not issued or renewed its certificate.
pub const ACME_ERROR: &str = "sampan.dev/acme-error";
/// The longest notice.
const NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);

/// When a certificate becomes a problem: in the last fifth of its life. Automatic renewals come earlier.
fn notice(begin: Timestamp, end: Timestamp) -> Timestamp {
    after(end, -NOTICE.min(end.duration_since(begin) / 5))
}

pub(crate) fn secret(inspection: &mut Inspection, secret: &Value) {
    let annotations = secret.pointer("/metadata/annotations");
    if let Some(why) = annotations.and_then(|all| all.get(ACME_ERROR)?.as_str()) {
        let message = format!("ACME has not issued or renewed its certificate: {why}");
        let cure =
            "correct the cause; a change of the Secret acme in kube-system starts another attempt at once"
                .to_owned();
        inspection
            .report(problem(name_of(secret), Warning, "CertificateNotIssued", message, cure), Relation::None);
    }

    let pem = STANDARD.decode(text(secret, "/data/tls.crt")).unwrap_or_default();
    let Ok((begin, end)) = sampan_pki::validity(&String::from_utf8_lossy(&pem)) else { return };
    let since = notice(begin, end);
    if !inspection.has_passed(since) {
        return;
    }
    let message = match inspection.has_passed(end) {
        true => format!("its certificate has expired at {end}"),
        false => format!("its certificate expires at {end}"),
    };
    let cure = "put a new certificate into the Secret, or delete it if nothing uses it".to_owned();
    let found = Problem {
        since: Some(since),
        ..problem(name_of(secret), Warning, "CertificateExpiring", message, cure)
    };
    inspection.report(found, Relation::None);
}

/// Judges the last certificate of each user. One for a short time is meant to end, and one that has ended has no cure.
pub(crate) fn users(inspection: &mut Inspection, list: &Value) {
    let mut last: BTreeMap<&str, (Timestamp, Timestamp)> = BTreeMap::new();
    for certificate in items(list, "/certificates").iter().filter(|one| text(one, "/revoked").is_empty()) {
        let Some(end) = time(certificate, "/expires") else { continue };
        let life = (end, time(certificate, "/issued").unwrap_or_default());
        let known = last.entry(text(certificate, "/user")).or_insert(life);
        *known = life.max(*known);
    }
    for (user, (end, begin)) in last {
        let since = notice(begin, end);
        if end.duration_since(begin) < NOTICE || !inspection.has_passed(since) || inspection.has_passed(end) {
            continue;
        }
        let object = ObjectName { kind: "User".to_owned(), name: user.to_owned(), ..ObjectName::default() };
        let message = format!("the certificate expires at {end}");
        let cure = "make a new kubeconfig with 'sampan kubeconfig --user', or end the access with 'sampan certificate revoke'";
        let found = problem(object, Warning, "CertificateExpiring", message, cure.to_owned());
        inspection.report(Problem { since: Some(since), ..found }, Relation::None);
    }
}
