//! Credentials and certificates on a real server: every command uses them, and none prints them.

use std::fs;

use crate::common::secrets::{MARKER, command_from_line, run_checking_for_leaks};
use crate::support::{Options, live};

#[live]
fn every_command_uses_the_credentials_and_certificates_and_reveals_none() {
    let node = Options::new()
        .tls()
        .append_only(true)
        .user(&format!("app on >{MARKER} ~* &* +@all"))
        .password("other")
        .start();
    node.ask::<()>(&["CONFIG", "SET", "tls-auth-clients", "yes"]);
    let (folder, files) = (tempfile::tempdir().unwrap(), node.certificates());
    let config = folder.path().join("config.toml");
    let host = node.tls_url().rsplit(['/', '@']).next().unwrap().to_owned();
    let text = format!(
        "nodes = 'rediss://u:{MARKER}-overridden@{host}'\nallow-weak-quorum = true\nnode-timeout = '20s'\n\
         node-credentials = 'password'\nstore-credentials = 'password'\n\
         node-ca = {:?}\nnode-certificate = {:?}\nnode-key = {:?}",
        files.authority, files.certificate, files.key
    );
    fs::write(&config, text).unwrap();
    fs::write(folder.path().join("password"), format!("\u{feff}app\r\n{MARKER}\r\n")).unwrap();
    let key = fs::read_to_string(&files.key).unwrap();
    let run = |line: &str| {
        let mut command = command_from_line(line);
        command.env("REDFENCE_CONFIG", &config);
        let result = run_checking_for_leaks(command);
        assert!(!format!("{result:?}").contains(key.lines().nth(1).unwrap()));
        result
    };
    for line in
        ["init", "join", "ready", "acquire r --ttl 10m", "status r", "list", "break r --reason x --yes"]
    {
        run(line).expect(0);
        run(&format!("{} --json", line.replace(" r", " s"))).expect(0);
    }
    assert!(run("doctor --watch 1ms --json").json()["nodes"][0]["server"].is_string());
    if cfg!(feature = "serve") {
        let serve = format!(
            "serve --listen 127.0.0.1:0 --stop-with-stdin --store redis://u:{MARKER}@{}",
            node.addr()
        );
        run(&serve).expect(0);
        run(&format!("{serve} --store-credentials=")).expect(78);
    }
    run("run t --ttl 10m -- env").expect(0);
    run("list --node-ca /dev/null")
        .expect(78)
        .expect_stderr("error: /dev/null: ")
        .expect_stderr("check --node-ca");
    run("acquire r --node-credentials=").expect(78).expect_stderr("WRONGPASS");
    run("acquire r --node-ca=")
        .expect(78)
        .expect_stderr("invalid peer certificate")
        .expect_stderr("--node-ca");
    run("acquire r --node-certificate= --node-key=").expect(78).expect_stderr("TLS failed");
}
