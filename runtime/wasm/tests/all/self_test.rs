//! The test of whether pods run on this machine.

use sampan_wasm::artifact::Compiler;
use sampan_wasm::{Budget, self_test};

#[tokio::test]
async fn it_fails_where_a_pod_would() {
    let directory = tempfile::tempdir().unwrap();
    let facts = self_test(directory.path(), Compiler::InProcess, Budget::default()).await.unwrap();
    assert!(facts.max_pods > 0);
    let tiny = Budget { memory: 1 << 10, ..Budget::default() };
    let error = self_test(directory.path(), Compiler::InProcess, tiny).await.unwrap_err();
    assert!(error.to_string().contains("OOMKilled: the node is out of memory"), "{error}");
}
