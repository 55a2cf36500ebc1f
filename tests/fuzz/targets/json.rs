//! Fuzz targets for JSON text and paths.

/// A path is refused, or matches the same values in one text and in a tree, and can delete them from both.
pub fn json_path(data: &[u8]) {
    project(data);
    let Some(path) = str::from_utf8(data)
        .ok()
        .and_then(|text| slotwise_json::Path::parse(text).ok())
    else {
        return;
    };
    let limits = slotwise_json::UpdateLimits {
        bytes_max: slotwise_json::BYTES_MAX,
        is_replayed: false,
    };
    let outcomes = [1, 3000].map(|padding| {
        let long = "~".repeat(padding);
        let text = format!(
            r#"{{"a":[1,2.5,"{long}",{{"a":null,"b":[true,"ab"]}}],"b":{{"c":"{long}","a":-3}}}}"#
        );
        let mut document = slotwise_json::Document::new(&slotwise_json::Parsed::new(&text).ok()?);
        let root = document.root();
        let matches = path
            .select(root, &mut slotwise_json::Budget::of(root))
            .ok()?
            .len();
        if !path.is_root() {
            let deleted = document
                .update(limits, |editor| editor.delete(&path))
                .result
                .ok()?;
            assert!(deleted <= matches && (deleted == 0) == (matches == 0));
            document.check();
        }
        Some(format!("{:?}", document.root()).replace(&long, "~"))
    });
    // Only a filter can tell the strings apart.
    if let [Some(text), Some(tree)] = outcomes
        && !data.contains(&b'?')
    {
        assert_eq!(text, tree);
    }
}

/// A projection is refused, or computes values that are valid JSON.
fn project(data: &[u8]) -> Option<()> {
    let projection = slotwise_json::Projection::parse(str::from_utf8(data).ok()?)?;
    let document = slotwise_json::Parsed::new(r#"{"a":[1,2.5],"b":{"c":"x\n","a":-3}}"#).ok()?;
    let mut budget = slotwise_json::Budget::of(document.value());
    for value in projection
        .evaluate(document.value(), &mut budget)
        .ok()?
        .values()
    {
        assert!(serde_json::from_slice::<serde_json::Value>(&value.text()).is_ok());
    }
    Some(())
}

/// JSON is accepted exactly if serde_json accepts it, and keeps its value. So it is within a large document that is loaded.
pub fn json_text(data: &[u8]) {
    let value_of = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).ok();
    let stored = |document: slotwise_json::Document| {
        document.check();
        value_of(&document.root().text())
    };
    let parsed = str::from_utf8(data)
        .ok()
        .and_then(|text| slotwise_json::Parsed::new(text).ok());
    assert_eq!(
        parsed.and_then(|it| stored(slotwise_json::Document::new(&it))),
        value_of(data)
    );

    let large = [b"[\"", &[b'x'; 5000][..], b"\",", data, b"]"].concat();
    let mut loader = slotwise_json::Loader::default();
    for piece in large.chunks(1 + data.len() % 500) {
        loader.text.extend_from_slice(piece);
        assert!(matches!(loader.advance(false), Ok(None)));
    }
    assert_eq!(
        loader.advance(true).ok().flatten().and_then(stored),
        value_of(&large)
    );
}
