//! Why a certificate was not issued. With its causes, an error is the message in the list of problems.

use std::io;

use hickory_proto::op::ResponseCode;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AcmeError {
    #[error("the Secret acme in kube-system has an invalid `{key}`")]
    Setting { key: String, source: BoxError },
    #[error(transparent)]
    Authority(#[from] instant_acme::Error),
    #[error("the certificate authority refuses {host}: {why}")]
    Refused { host: String, why: String },
    #[error(
        "the certificate authority offers no {challenge} challenge for {host}; a wildcard needs a DNS challenge"
    )]
    NoChallenge { host: String, challenge: &'static str },
    #[error("failed to reach {url}")]
    Request { url: String, source: BoxError },
    #[error("the webhook {url} has returned {status}")]
    Webhook { url: String, status: http::StatusCode },
    #[error("failed to update the DNS server {server}")]
    Update { server: String, source: io::Error },
    #[error("the DNS server {server} has refused the update: {code}")]
    UpdateRefused { server: String, code: ResponseCode },
    #[error(transparent)]
    Api(#[from] kube::Error),
}
