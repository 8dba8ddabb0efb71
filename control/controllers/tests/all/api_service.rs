//! The service by which programs in pods find the API.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::DeleteParams;

use crate::cluster::{cluster, until};

#[tokio::test]
async fn the_service_of_the_api_is_made_again_when_it_is_deleted() {
    let cluster = cluster().await;
    for _ in 0..2 {
        let service =
            until("the service", async || cluster.api::<Service>().get_opt("kubernetes").await.unwrap())
                .await;
        assert_eq!(service.spec.unwrap().cluster_ip.unwrap(), "10.43.0.1");
        let endpoints =
            until("its endpoints", async || cluster.api::<Endpoints>().get_opt("kubernetes").await.unwrap());
        let subset = endpoints.await.subsets.unwrap().remove(0);
        assert_eq!(subset.addresses.unwrap()[0].ip, "192.0.2.1");
        assert_eq!(subset.ports.unwrap()[0].port, 6443);
        let slice =
            until("its slice", async || cluster.api::<EndpointSlice>().get_opt("kubernetes").await.unwrap());
        assert_eq!(slice.await.endpoints.remove(0).addresses, ["192.0.2.1"]);
        cluster.api::<Service>().delete("kubernetes", &DeleteParams::default()).await.unwrap();
        let endpoints = cluster.api::<Endpoints>().delete("kubernetes", &DeleteParams::default()).await.err();
        let slice = cluster.api::<EndpointSlice>().delete("kubernetes", &DeleteParams::default()).await.err();
        // A controller may have removed them with their service.
        for error in endpoints.into_iter().chain(slice) {
            assert!(matches!(&error, kube::Error::Api(status) if status.code == 404), "{error}");
        }
    }
}
