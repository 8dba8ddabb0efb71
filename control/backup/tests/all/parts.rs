//! Backups with parts after their snapshot.

use futures::StreamExt as _;
use sampan_backup::{BackupError, Location, PartsReader, Passphrase, Piece, save_with_parts};
use sha2::{Digest as _, Sha256};

use crate::support::*;

/// All pieces, with the data of each part in one.
async fn pieces(location: &Location, passphrase: Option<&Passphrase>) -> Result<Vec<Piece>, BackupError> {
    let mut reader = PartsReader::open(location.read().await?, passphrase).await?;
    let mut pieces = Vec::new();
    while let Some(piece) = reader.next().await? {
        match (pieces.last_mut(), piece) {
            (Some(Piece::Data(earlier)), Piece::Data(more)) => {
                *earlier = [&earlier[..], &more].concat().into()
            }
            (_, piece) => pieces.push(piece),
        }
    }
    Ok(pieces)
}

/// Bytes that cannot be compressed.
fn noise(length: usize) -> Vec<u8> {
    let blocks = (0_u32..).flat_map(|number| Sha256::digest(number.to_le_bytes()).to_vec());
    blocks.take(length).collect()
}

#[tokio::test]
async fn data_is_compressed_and_outdated_parts_leave_no_backup() {
    let (directory, store) = (tempfile::tempdir().unwrap(), store(1, 10).await);
    let location = Location::file(&directory.path().join("backup")).unwrap();
    let save = async |last| {
        let parts =
            [Ok(Piece::Begin("claim".into())), Ok(Piece::Data("lantern ".repeat(500_000).into())), last];
        let parts = futures::stream::iter(parts).boxed();
        save_with_parts(&plain(&store).await[..], Some(parts), &location, &sealed()).await
    };
    let outdated = save(Err(BackupError::Outdated { why: "an update".to_owned() })).await;
    assert!(matches!(outdated, Err(BackupError::Outdated { .. })));
    assert!(names(directory.path()).is_empty());
    assert!(save(Ok(Piece::End)).await.unwrap().size < 100_000);
}

#[tokio::test]
async fn what_an_interrupted_save_has_left_goes_with_the_next_one() {
    let (directory, store) = (tempfile::tempdir().unwrap(), store(1, 10).await);
    let [abandoned, written, foreign] =
        [".a.0011223344556677.partial", ".b.0011223344556677.partial", ".c.partial"];
    for name in [abandoned, written, foreign] {
        std::fs::write(directory.path().join(name), "half").unwrap();
    }
    let writer = std::fs::File::open(directory.path().join(written)).unwrap();
    writer.lock().unwrap();
    sampan_backup::save(&store, &Location::file(&directory.path().join("new")).unwrap(), &options())
        .await
        .unwrap();
    assert_eq!(names(directory.path()), [written, foreign, "new"]);
}

#[tokio::test]
async fn parts_come_back_beside_the_snapshot_and_any_damage_to_them_is_found() {
    let (directory, store) = (tempfile::tempdir().unwrap(), store(300, 1000).await);
    let written = vec![
        Piece::Begin("first".into()),
        Piece::Data(vec![7; 300_000].into()),
        Piece::End,
        Piece::Begin("doubtful".into()),
        Piece::Data(noise(300_000).into()),
        Piece::Doubt("it is of another version".to_owned()),
        Piece::Begin("second".into()),
        Piece::Failure("the node is offline".to_owned()),
    ];
    for (name, options, passphrase) in [("plain", options(), None), ("sealed", sealed(), Some(passphrase()))]
    {
        let path = directory.path().join(name);
        let (location, passphrase) = (Location::file(&path).unwrap(), passphrase.as_ref());
        let parts = futures::stream::iter(written.clone()).map(Ok).boxed();
        let summary =
            save_with_parts(&plain(&store).await[..], Some(parts), &location, &options).await.unwrap();
        assert!(summary.has_parts());
        assert_eq!(sampan_backup::status(&location, passphrase).await.unwrap(), summary);
        assert_eq!(restored(&location, passphrase).await, contents(&store).await);
        assert_eq!(pieces(&location, passphrase).await.unwrap(), written);

        let whole = std::fs::read(&path).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.len() - 100_000] ^= 1;
        for damaged in [flipped, whole[..whole.len() - 100_000].to_vec()] {
            std::fs::write(&path, damaged).unwrap();
            assert!(matches!(pieces(&location, passphrase).await, Err(BackupError::Unsound { .. })));
            assert!(sampan_backup::status(&location, None).await.is_err());
        }
    }
}
