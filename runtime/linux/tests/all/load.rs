//! Loading images from archives.

use sampan_cri::ImageService as _;
use sampan_cri::{ImageLoader as _, WriteArchive};
use sampan_linux::testing::{BUSYBOX, Containerd};
use sampan_linux::{Client, LinuxImages};

fn archive(bytes: Vec<u8>) -> WriteArchive {
    Box::new(move |to| to.write_all(&bytes))
}

#[tokio::test]
#[ignore = "needs root and containerd"]
async fn an_archive_is_loaded_once_and_a_broken_one_is_refused() {
    let containerd = Containerd::start();
    let images = LinuxImages::new(Client::new(&containerd.socket()));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("image.tar");
    let begun = std::time::Instant::now();
    let id = loop {
        assert!(begun.elapsed().as_secs() < 60, "containerd does not list its images");
        match images.status(BUSYBOX).await {
            Ok(Some(found)) => break found.id,
            _ => tokio::time::sleep(std::time::Duration::from_millis(50)).await,
        }
    };
    containerd.ctr(&["images", "export", file.to_str().unwrap(), &format!("docker.io/library/{BUSYBOX}")]);
    images.remove(&id).await.unwrap();
    let refused = images.load(BUSYBOX, &id, archive(vec![1; 1 << 20])).await.unwrap_err();
    assert!(refused.to_string().contains("failed to load busybox:test"), "{refused}");
    assert_eq!(images.load(BUSYBOX, &id, archive(std::fs::read(file).unwrap())).await.unwrap().id, id);
    images.load(BUSYBOX, &id, archive(Vec::new())).await.unwrap();
}
