//! The store, with bundles from files.

use std::fs;
use std::io::Read as _;

use sampan_bundle::{BundleError, MANIFESTS, Store, Substitution, Variables};

use crate::vendor::Vendor;

#[test]
fn files_stay_as_long_as_a_kept_bundle_needs_them() {
    let vendor = Vendor::new();
    let store = vendor.store();
    let [new, old] = ["10", "9"].map(|version| store.add(&vendor.make(version), &vendor.keys).unwrap());
    assert_eq!(store.list().unwrap(), [old.clone(), new.clone()]);
    assert!(store.retain(&[new.digest]).unwrap());
    assert_eq!(store.get(&old.digest).unwrap(), None);
    assert!(store.blob(&old.contents.files["images/large"].digest).exists());
}

#[test]
fn manifests_are_stored_encrypted_and_are_not_exported() {
    let vendor = Vendor::new();
    let (store, file) = (vendor.store(), vendor.make("1"));
    let bundle = store.add(&file, &vendor.keys).unwrap();
    let plain = [bundle.path(MANIFESTS), store.blob(&bundle.contents.files[MANIFESTS].digest)];
    let mut text = String::new();
    bundle.open_manifests().unwrap().read_to_string(&mut text).unwrap();
    assert!(text.contains("${A:=x}") && !plain.iter().any(|path| path.exists()));

    // Version 0.7 has stored them so.
    fs::remove_file(bundle.path("manifests.encrypted")).unwrap();
    plain.iter().for_each(|path| fs::write(path, &text).unwrap());
    assert!(bundle.has_manifests());
    store.encrypt_stored_manifests().unwrap();
    assert!(bundle.has_manifests() && !plain.iter().any(|path| path.exists()));

    let mut exported = Vec::new();
    bundle.export(&mut exported).unwrap();
    let other = Store::new(&vendor.directory.path().join("other"));
    assert!(!other.restore(&mut exported.as_slice(), &bundle.digest).unwrap().has_manifests());
    fs::write(vendor.directory.path().join("exported"), exported).unwrap();
    assert!(other.add(&vendor.directory.path().join("exported"), &vendor.keys).is_err());
    // A snapshot of version 0.7 has the whole file.
    assert!(other.restore(&mut fs::File::open(file).unwrap(), &bundle.digest).unwrap().has_manifests());
}

#[test]
fn a_refused_file_leaves_nothing_and_a_damaged_bundle_is_mended() {
    let vendor = Vendor::new();
    let (store, file) = (vendor.store(), vendor.make("1"));
    assert!(matches!(store.add(&file, &Vendor::new().keys), Err(BundleError::Signature)));
    let mut bytes = fs::read(&file).unwrap();
    bytes[100_000] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert!(
        matches!(store.add(&file, &vendor.keys), Err(BundleError::Changed(path)) if path == "images/large")
    );
    assert_eq!(fs::read_dir(vendor.directory.path().join("store/blobs")).unwrap().count(), 0);

    let bundle = store.add(&vendor.make("1"), &vendor.keys).unwrap();
    fs::write(bundle.path("manifests.encrypted"), "{}").unwrap();
    assert!(matches!(bundle.render(None), Err(BundleError::Changed(_))));
    store.add(&file, &vendor.keys).unwrap().render(None).unwrap();
}

#[test]
fn a_bundle_says_when_its_variables_are_replaced() {
    let vendor = Vendor::new();
    let site = Variables::from([("A".to_owned(), "y".to_owned())]);
    for (substitution, without, with) in [
        (Substitution::Never, "${A:=x}", "${A:=x}"),
        (Substitution::IfConfigured, "${A:=x}", "y"),
        (Substitution::Always, "x", "y"),
    ] {
        let bundle = vendor.store().add(&vendor.make_with("1", substitution), &vendor.keys).unwrap();
        assert_eq!(bundle.render(None).unwrap().objects[0]["data"]["a"], without);
        assert_eq!(bundle.render(Some(&site)).unwrap().objects[0]["data"]["a"], with);
    }
}
