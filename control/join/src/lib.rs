//! How machines join: tokens, enrolment, certificates, members.
//!
//! A machine has one key for as long as it is part of the cluster ([`MachineKey`]). It enrols with a
//! token ([`enroll`]), and from then on its key is its proof ([`Renewer`]). [`JoinService`] is the
//! server's side: routes below `/sampan/v1/`, to be mounted by the API server, and the work that
//! goes with them. [`RevocationService`] lists and revokes users' certificates. [`AdminClient`] asks the same
//! routes as an administrator.
//!
//! In the store, below `/sampan/`: `tokens/<id>` (a salted hash), `restricted-tokens/<id>` (the same with
//! [`TokenOptions`]), `join-requests/<id>/<key>`, `identities/<role>/<name>` (a key), `node-labels/<name>`,
//! `label-enforcers/<key>`, `site-enforcers/<key>`, `removed/<key>`, `revoked/<name>`, `revocation-continuity`, `client-certificates/<key>-<serial>`,
//! `node-indexes/<part>`, `extra-pod-ranges`, and `pki/authorities` (private keys: the store must seal [`SEALED_PREFIX`]).
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod client;
mod error;
mod files;
mod key;
mod membership;
mod refusal;
mod rotation;
mod server;
mod token;
mod wire;

pub use client::{
    AdminClient, Enrollment, Joined, RenewFrom, Renewal, Renewer, Snapshot, UniqueName, certificates_in,
    enroll, enroll_as, join_members, joined, joined_name, measure_skew, prepare_server, removal, renew,
    update_addresses,
};
pub use error::JoinError;
pub use key::{KEY_FILE, KeyId, KeyIdError, MachineKey};
pub use membership::{Member, MemberState, Membership, MembershipError, format_member_id};
pub use refusal::RefusalCause;
pub use rotation::{Holder, Observed, Phase, Step, plan};
pub use sampan_pki::MachineRole;
pub use server::{
    EXTRA_RANGES_KEY, ExtraRange, FIRST_TOKEN_TTL, JoinConfig, JoinService, NodePart, PodRanges, RangeUsage,
    RevocationService, SEALED_PREFIX, SealingKeys,
};
pub use token::{JoinToken, TokenError, TokenRole};
pub use wire::{
    CLUSTER_CIDR, CertificateList, CreatedToken, Decision, JoinRequest, ListedCertificate, NODE_INDEX,
    NewToken, RemovedNode, Revoke, RoleCertificate, RotationStatus, TokenInfo, TokenOptions,
};
