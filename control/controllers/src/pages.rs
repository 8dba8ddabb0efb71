//! Lists the metadata of a kind page by page: annotations can make a whole list larger than the machine's memory.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, DynamicObject, ListParams};

/// The most objects in a page; the server sends fewer if they are large.
const PAGE: u32 = 500;

/// Calls `visit` with the metadata of each object of `api`.
pub(crate) async fn for_each_metadata(
    api: &Api<DynamicObject>,
    visit: &mut (dyn FnMut(ObjectMeta) + Send),
) -> Result<(), kube::Error> {
    let mut options = ListParams::default().limit(PAGE);
    loop {
        let page = api.list_metadata(&options).await?;
        page.items.into_iter().for_each(|object| visit(object.metadata));
        options.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if options.continue_token.is_none() {
            return Ok(());
        }
    }
}
