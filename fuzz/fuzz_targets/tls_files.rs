//! Any bytes as a file with certificates and a key, as the certificate of a peer, and as a cipher list: nothing panics, a
//! certificate that was adapted for webpki needs no second adaptation, and a banned cipher stays banned.
#![no_main]

use std::path::Path;

use larder_net::tls::ciphers::Policy;
use larder_net::tls::formats::{self, PassPhrase};
use larder_net::tls::leaf::Leaf;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let (path, text) = (Path::new("fuzz"), String::from_utf8_lossy(data));
    // A PKCS#8 key names the cost of its own decryption, which may be hours.
    let pass = if text.contains("ENCRYPTED PRIVATE KEY") { "" } else { "secret" };
    let _ = formats::private_key(data, path, PassPhrase { text: pass, option: "option" });
    let _ = formats::certificates(data, path);

    let once = Leaf::new(data).certificate;
    assert_eq!(Leaf::new(&once).certificate, once);

    if let Ok(policy) = Policy::parse("TLSv1.2", &format!("!AES128:{text}"), &text) {
        assert!(policy.cipher_names().iter().all(|name| !name.contains("AES128")));
    }
});
