//! Any text as the reply of an S3 store: it is refused or read, as at most one kind of document.

#![no_main]

use larder_s3::xml;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let error = xml::error(500, text);
    assert!(error.iter().all(|error| !error.to_string().contains(char::is_control)));
    let kinds = [
        error.is_some(),
        xml::objects(text).is_ok(),
        xml::uploads(text).is_ok(),
        xml::upload_id(text).is_ok(),
        xml::completed(text).is_ok(),
        xml::role_credentials(text, ["AccessKeyId"]).is_some(),
        xml::role_error_code(text).is_some(),
    ];
    assert!(kinds.iter().filter(|is_read| **is_read).count() <= 1);
});
