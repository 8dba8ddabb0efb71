//! The store, with bundles from files.

use std::fs;

use sampan_bundle::{BundleError, MANIFESTS, Substitution, Variables};

use crate::vendor::Vendor;

#[test]
fn files_stay_as_long_as_a_kept_bundle_needs_them() {
    let vendor = Vendor::new();
    let store = vendor.store();
    let [new, old] = ["10", "9"].map(|version| store.add(&vendor.make(version), &vendor.keys).unwrap());
    assert_eq!(store.list().unwrap(), [old.clone(), new.clone()]);
    assert!(store.retain(&[new.digest]).unwrap());
    assert_eq!(store.get(&old.digest).unwrap(), None);
    assert!(!store.blob(&old.contents.files[MANIFESTS].digest).exists());
    assert!(store.blob(&old.contents.files["images/large"].digest).exists());
    let mut exported = Vec::new();
    new.export(&mut exported).unwrap();
    assert!(exported == fs::read(vendor.make("10")).unwrap());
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
    fs::write(bundle.path(MANIFESTS), "{}").unwrap();
    assert!(matches!(bundle.render(None), Err(BundleError::Changed(_))));
    store.add(&file, &vendor.keys).unwrap().verify().unwrap();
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
