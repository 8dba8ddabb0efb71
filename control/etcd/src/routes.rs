//! The gRPC services of the etcd API, by the paths of their methods.

use std::sync::Arc;

use tonic::service::Routes;

use crate::auth::AuthService;
use crate::cluster::ClusterService;
use crate::context::Context;
use crate::kv::KvService;
use crate::lease::LeaseService;
use crate::maintenance::MaintenanceService;
use crate::proto::etcdserverpb::auth_server::AuthServer;
use crate::proto::etcdserverpb::cluster_server::ClusterServer;
use crate::proto::etcdserverpb::kv_server::KvServer;
use crate::proto::etcdserverpb::lease_server::LeaseServer;
use crate::proto::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::proto::etcdserverpb::watch_server::WatchServer;
use crate::watch::WatchService;

/// The most bytes that a request may have, as etcd's: its 1.5 MiB and what surrounds them.
const MAX_REQUEST: usize = (1536 + 512) << 10;
/// Answers are as large as they need to be.
const MAX_RESPONSE: usize = i32::MAX as usize;

/// Routes for all services.
pub(crate) fn routes(context: &Arc<Context>) -> Routes {
    macro_rules! service {
        ($server:ident, $service:ident) => {
            $server::new($service { context: Arc::clone(context) })
                .max_decoding_message_size(MAX_REQUEST)
                .max_encoding_message_size(MAX_RESPONSE)
        };
    }
    Routes::new(service!(KvServer, KvService))
        .add_service(service!(WatchServer, WatchService))
        .add_service(service!(LeaseServer, LeaseService))
        .add_service(service!(ClusterServer, ClusterService))
        .add_service(service!(MaintenanceServer, MaintenanceService))
        .add_service(service!(AuthServer, AuthService))
        .prepare()
}
