//! Authentication: who makes a request.
//!
//! A client within this process gets a service that is bound to one user, and its requests need no credentials.
//! Requests over the network are authenticated by a client certificate (common name and organizations), a service
//! account token, a bootstrap token, or an id token of an OpenID Connect issuer. Without any of these, only health
//! and version are accessible.

use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use sampan_api::status::Status;

use crate::auth::{JOIN_PATHS, KEY_EXTRA, PUBLIC_PATHS, UNIT_EXTRA, UserInfo, at_or_below, refusal};
use crate::request::RequestInfo;
use crate::site_recovery;
use crate::state::ServerState;

/// Where a request comes from.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// From this process, as this user.
    Local(Arc<UserInfo>),
    /// From the network, perhaps with a certificate that our authority signed.
    Network(Option<Arc<UserInfo>>),
    /// From the network, with this user's certificate, which was revoked before the connection began; and the reason.
    Revoked(Arc<UserInfo>, String),
}

impl Caller {
    /// The user that a request claims to come from, for the audit log of refused requests.
    pub(super) fn claimed(&self) -> UserInfo {
        match self {
            Self::Local(user) | Self::Network(Some(user)) | Self::Revoked(user, _) => (**user).clone(),
            Self::Network(None) => UserInfo::default(),
        }
    }
}

/// The user who makes the request, or 401.
pub(super) async fn authenticate(
    state: &Arc<ServerState>,
    caller: Caller,
    headers: &HeaderMap,
    info: &RequestInfo,
) -> Result<UserInfo, Status> {
    match caller {
        Caller::Local(user) => return Ok((*user).clone()),
        Caller::Network(Some(user)) => {
            let refused = state.revocations.as_deref().and_then(|known| refusal(known, &user));
            return match refused {
                None => recover_site(state, &user).await.map(|()| (*user).clone()),
                Some(why) => Err(Status::failure(401, "Unauthorized", why)),
            };
        }
        Caller::Revoked(_, why) => return Err(Status::failure(401, "Unauthorized", why)),
        Caller::Network(None) => {}
    }
    let given = headers.get(AUTHORIZATION).and_then(|v| v.to_str().ok()).unwrap_or_default();
    if let Some((scheme, token)) = given.split_once(' ')
        && scheme.eq_ignore_ascii_case("bearer")
    {
        return match state.token_user(token.trim(), &[]).await {
            Ok((user, _)) => Ok(user),
            Err(error) => {
                tracing::debug!(why = sampan_util::error::chain(&error), "a token was refused");
                Err(Status::unauthorized())
            }
        };
    }
    let open = !info.is_resource
        && (PUBLIC_PATHS.iter().any(|root| at_or_below(&info.path, root))
            || (state.extension.is_some() && JOIN_PATHS.contains(&info.path.as_str())));
    if open && given.is_empty() { Ok(UserInfo::anonymous()) } else { Err(Status::unauthorized()) }
}

/// A node may use its certificate without its connection, so its site is recovered here too.
async fn recover_site(state: &Arc<ServerState>, user: &UserInfo) -> Result<(), Status> {
    let extra = |name: &str| user.extra.get(name)?.first();
    match (user.node_name(), extra(KEY_EXTRA), extra(UNIT_EXTRA)) {
        (Some(node), Some(key), Some(unit)) => Box::pin(site_recovery::recover(state, node, key, unit)).await,
        _ => Ok(()),
    }
}
