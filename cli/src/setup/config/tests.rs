//! Configuration files as users write them.
#![allow(clippy::unwrap_used)]
use super::*;
use holdfast_common::config::file::to_yaml;

fn loaded(text: &str) -> Result<Configuration, String> {
    let parsed = parse("h.yaml", text).map_err(|e| e.to_string())?;
    let loaded = validated(&parsed.entries, parsed.errors);
    loaded.map(|loaded| loaded.config).map_err(|e| e.message)
}

#[test]
fn a_default_rpc_port_that_the_peers_do_not_use_is_reported() {
    let warning = |port: u16, own: &str| {
        let text = format!("high-availability.raft.id: 1\nhigh-availability.raft.peers: 1@a:{port}\n{own}");
        rpc_port_warning(&loaded(&text).unwrap())
    };
    assert_eq!(
        warning(7000, "jobmanager.rpc.address: a").unwrap(),
        "this coordinator listens on port 6123, but its peers connect to a:7000; set jobmanager.rpc.port: 7000"
    );
    assert_eq!(warning(6123, "jobmanager.rpc.address: a"), None);
    assert_eq!(warning(7000, ""), None);
    assert_eq!(warning(7000, "jobmanager.rpc: {address: a, port: 6123}"), None);
}

#[test]
fn flat_and_nested_keys_mean_the_same() {
    let flat = loaded("rest.port: 9000\nexecution.checkpointing.interval: 2 s\n").unwrap();
    let nested =
        loaded("# comment\nrest:\n  port: 9000\nexecution:\n  checkpointing:\n    interval: 2 s\n").unwrap();
    let flow = loaded("rest: {port: 9000}\nexecution.checkpointing: {interval: 2 s}\n").unwrap();
    assert_eq!(flat, nested);
    assert_eq!(flat, flow);
    assert_eq!(flat.get(&options::REST_PORT), Ok(9000));
    assert_eq!(loaded("").unwrap(), Configuration::new());
}

#[test]
fn a_refusal_names_the_line_and_the_nearest_key() {
    let error = loaded("rest.port: 9000\n\nexecution:\n  checkpoint:\n    interval: 2 s\n").unwrap_err();
    assert_eq!(
        error,
        "h.yaml:5: unknown configuration key 'execution.checkpoint.interval'; did you mean \
         'execution.checkpointing.interval'?"
    );
    let error = loaded("# x\nrest.port: many\n").unwrap_err();
    assert!(
        error.starts_with("h.yaml:2: invalid Port 'many' for configuration key 'rest.port'"),
        "{error}"
    );
    let error = loaded("rest.port: [{a: 1}]\n").unwrap_err();
    assert!(
        error.starts_with("h.yaml:1: 'rest.port' must have one value"),
        "{error}"
    );
    let error = loaded("rest.port: 1\nrest:\n  port: 2\n").unwrap_err();
    assert_eq!(error, "h.yaml:3: 'rest.port' was already set on line 1");
    let error = loaded("a:\n  b: c: d\n").unwrap_err();
    assert!(error.starts_with("h.yaml:2: not valid YAML"), "{error}");
    assert!(loaded("- a\n").is_err());
}

#[test]
fn what_is_written_reads_back() {
    let config = Configuration::from_pairs([
        ("high-availability.storageDir", "/tmp/a b: \"c\" # d"),
        ("rest.port", "8081"),
        (
            "pipeline.name",
            "K\u{f6}ln \u{1f600}\u{7f}\u{1} \\n\u{feff}|\u{a0}\u{2028}.",
        ),
    ])
    .unwrap();
    let text = decode(to_yaml(&config).as_bytes()).unwrap();
    assert_eq!(loaded(&text).unwrap(), config);
}

#[test]
fn a_missing_file_is_an_error_of_usage() {
    let failure = load_file(Path::new("/nonexistent/h.yaml")).unwrap_err();
    assert_eq!(failure.exit, holdfast_local::exit::Exit::Usage);
    assert!(failure.message.contains("/nonexistent/h.yaml"));
}

#[test]
fn files_of_flink_open_as_they_are_saved() {
    let expected = loaded("rest.port: 9000\ntaskmanager.numberOfTaskSlots: 4\n").unwrap();
    for text in [
        "\u{feff}rest.port: 9000\r\ntaskmanager.numberOfTaskSlots: 4\r\n",
        "# Flink\n\nrest.port:\t9000 # REST\n\n  taskmanager.numberOfTaskSlots: '4'\n",
        "rest.port: 9000\nrest.port: 9000\ntaskmanager.numberOfTaskSlots: 4\nenv.java.opts: -Dx: y\n",
        "rest.port: 9000\ntaskmanager:\n  numberOfTaskSlots: 4\n  host:\nenv:\n  java:\n    opts:\n      all: --a=b\n",
        "rest.port: 9000\ntaskmanager.numberOfTaskSlots: 4\nmetrics.reporter.x.filter: *\nweb.timeout: 1\n",
        "rest.port: 9000\ntaskmanager.numberOfTaskSlots: 4\npipeline.classpaths:\n  - a\n  - b\n",
    ] {
        let text = decode(text.as_bytes()).unwrap();
        assert_eq!(loaded(&text), Ok(expected.clone()), "{text}");
    }
    let wide: Vec<u8> = "\u{feff}rest.port: 9000"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_eq!(decode(&wide), Ok("rest.port: 9000".to_owned()));
    let error = decode(b"a: 1\nb: \xe9\n").unwrap_err().to_string();
    assert!(error.starts_with("line 2 is not valid UTF-8"), "{error}");
}

#[test]
fn values_keep_the_form_in_which_they_are_written() {
    let config = loaded("s3.access-key: 1e10\ns3.secret-key: \"a # b\"  # c\npipeline.name: 1.10\n").unwrap();
    assert_eq!(config.get(&options::S3_ACCESS_KEY), Ok("1e10".to_owned()));
    assert_eq!(config.get(&options::S3_SECRET_KEY), Ok("a # b".to_owned()));
    assert_eq!(config.get(&options::JOB_NAME), Ok("1.10".to_owned()));
}

#[test]
fn every_error_of_a_file_is_reported_with_its_line() {
    let error = loaded(
        "rest.port:9000\nenv.log.level: loud\nheartbeat.interval: 1 s\nheartbeat.timeout: 1 s\n\
         execution.checkpointing.dir: hdfs:///x\nhigh-availability.raft.log-store: disk\nrest.adress: a\n",
    )
    .unwrap_err();
    let origins: Vec<&str> = error.lines().filter_map(|line| line.split(' ').next()).collect();
    let expected = [
        "h.yaml:1:",
        "h.yaml:2:",
        "h.yaml:4:",
        "h.yaml:5:",
        "h.yaml:6:",
        "h.yaml:7:",
    ];
    assert_eq!(origins, expected, "{error}");
}

#[test]
fn a_log_store_that_the_binary_lacks_is_rejected() {
    for (store, is_built_in) in [
        ("raft-log", true),
        ("rocksdb", cfg!(feature = "rocksdb")),
        ("sled", cfg!(feature = "sled")),
    ] {
        let result = loaded(&format!("high-availability.raft.log-store: {store}\n"));
        assert_eq!(result.is_ok(), is_built_in, "{store}");
    }
}
