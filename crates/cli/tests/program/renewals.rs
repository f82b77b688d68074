//! `status` names the nodes that need a restart for a new program, or new certificates.

use std::fs;
use std::process::Command;

use larder_testing::{Folder, Setup, free_port, until};

use crate::harness::{PROGRAM, larder, run};

fn status(port: u16) -> (i32, String) {
    let output = run(&["cluster", "status", &format!("127.0.0.1:{port}")]);
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
#[cfg(target_os = "linux")]
fn a_replaced_program_is_a_notice() {
    let folder = Folder::new("replaced-program");
    let program = folder.path("larder");
    // This process must not write the file: a child of another test could inherit the descriptor, and make the program busy.
    assert!(Command::new("cp").arg(PROGRAM).arg(&program).status().unwrap().success());
    let server = Setup::new(program.to_str().unwrap()).start();
    assert!(!status(server.port).1.contains("older program"));
    fs::rename(folder.file("next", ""), &program).unwrap();
    let (code, text) = status(server.port);
    assert!(code == 0 && text.contains("An older program runs on 127.0.0.1:"), "{text}");
}

#[test]
#[ignore = "needs openssl"]
fn a_certificate_is_a_risk_in_its_last_30_days() {
    let folder = Folder::new("ending-certificate");
    let issue = |days: &str| {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=a -keyout key -out crt -days";
        let mut openssl = Command::new("openssl");
        openssl.args(request.split(' ')).arg(days).current_dir(&folder);
        assert!(openssl.output().unwrap().status.success());
    };
    issue("30");
    let setup = larder().dir(&folder).option("tls-port", free_port().to_string());
    let setup = setup.option("tls-cert-file", "crt").option("tls-key-file", "key");
    let server = setup.option("tls-auth-clients", "no").start();
    let (code, text) = status(server.port);
    assert!(code == 1 && text.contains("the first expires in 29 days"), "{text}");
    issue("31");
    until("the new certificate ends the finding", || status(server.port).0 == 0);
}
