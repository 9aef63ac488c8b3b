//! TLS and logins at the listeners of `KafkaServer`.

use crate::kafka::{EARLIEST, EXACT, OFTEN, ONCE, fails_with, story, table};
use anyhow::{Context, Result};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use test_kit::wait::{self, LATER};

/// `{"alg":"none"}` and `{"sub":"ann","exp":4102444800}`, which a broker without keys takes.
const TOKEN: &str = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbm4iLCJleHAiOjQxMDI0NDQ4MDB9.";

/// A token endpoint for ann:secret whose tokens last two seconds. Returns its URL and how many it has issued.
fn token_endpoint() -> Result<(String, Arc<AtomicU32>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (url, issued) = (
        format!("http://{}/token", listener.local_addr()?),
        Arc::<AtomicU32>::default(),
    );
    let count = issued.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The scope stands last, and only it has a star.
            let request = BufReader::new(&stream)
                .split(b'*')
                .next()
                .and_then(Result::ok)
                .unwrap_or_default();
            let request = String::from_utf8_lossy(&request);
            let is_ann = request.contains("Basic YW5uOnNlY3JldA==")
                && request.ends_with("grant_type=client_credentials&scope=topics");
            count.fetch_add(u32::from(is_ann), Ordering::Relaxed);
            let (status, body) = match is_ann {
                true => (200, format!(r#"{{"access_token":"{TOKEN}","expires_in":2}}"#)),
                false => (401, r#"{"error":"invalid_client"}"#.to_owned()),
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status} \r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    Ok((url, issued))
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_is_reached_by_every_kind_of_store_and_login() {
    story("kafka-security", |kafka, cluster| {
        let stores = &kafka.stores;
        let (host, port) = kafka.broker.rsplit_once(':').context("no port")?;
        let port: u16 = port.parse()?;
        let [input, output] = ["plain", "secured"].map(|name| kafka.unique(name));
        let (url, issued) = token_endpoint()?;
        let set = |key: &str, value: &str| format!(", 'properties.{key}' = '{value}'");
        let store = |role: &str, file: &str| {
            set(&format!("ssl.{role}.location"), &format!("{stores}/{file}"))
                + &set(&format!("ssl.{role}.password"), "secret")
        };
        let inline = |key: &str, file: &str| {
            std::fs::read_to_string(format!("{stores}/{file}")).map(|pem| set(key, &pem.replace('\n', " ")))
        };
        let mutual = |kind: &str| {
            store("truststore", &format!("ca.{kind}")) + &store("keystore", &format!("client.{kind}"))
        };
        let trust = store("truststore", "ca.pem");
        let login = |mechanism: &str| {
            let pairs = r#"a.LoginModule required username="ann" password="secret" clientId="ann" clientSecret="secret" scope="topics*" extension_pool="p";"#;
            set("sasl.mechanism", mechanism)
                + &set("sasl.jaas.config", pairs)
                + &set("sasl.oauthbearer.token.endpoint.url", &url)
                + &trust
        };
        let wrong = |options: String| options.replace("secret", "guessed");
        let copy = |protocol: &str, options: &str| {
            let listener = match protocol {
                "SSL" => 2,
                "SASL_SSL" => 3,
                _ => 4,
            };
            let broker = format!("{host}:{}", port + listener);
            let options = format!(
                "{EARLIEST}, {EXACT} {} {options}",
                set("security.protocol", protocol)
            );
            let (from, to) = (
                table(&broker, "i (id INT)", &input, &options),
                table(&broker, "o (id INT)", &output, &options),
            );
            cluster.submit(&format!(
                "{OFTEN} {ONCE} {from} {to} INSERT INTO o SELECT id FROM i;"
            ))
        };
        kafka.produce(&input, [r#"{"id":1}"#])?;
        let pem = inline("ssl.truststore.certificates", "ca.pem")?
            + &inline("ssl.keystore.key", "client.key")?
            + &inline("ssl.keystore.certificate.chain", "client.crt")?;
        let good = [
            ("SSL", mutual("pem")),
            ("SSL", mutual("jks")),
            ("SSL", mutual("p12")),
            ("SSL", pem),
            ("SASL_SSL", login("PLAIN")),
            ("SASL_PLAINTEXT", login("SCRAM-SHA-256").replace(&trust, "")),
            ("SASL_SSL", login("SCRAM-SHA-512")),
            ("SASL_SSL", login("OAUTHBEARER")),
        ];
        for (protocol, options) in &good {
            cluster.wait_running(&copy(protocol, options)?)?;
        }
        kafka.wait_values(&output, good.len())?;
        let before = issued.load(Ordering::Relaxed);
        for (protocol, options, reason) in [
            ("SSL", store("truststore", "client.crt"), "UnknownIssuer"),
            (
                "SSL",
                wrong(mutual("jks")),
                "ca.jks cannot be used: its password is wrong",
            ),
            (
                "SSL",
                wrong(mutual("p12")),
                "ca.p12 cannot be used: its password is wrong",
            ),
            (
                "SASL_SSL",
                wrong(login("SCRAM-SHA-512")),
                "authentication with Kafka",
            ),
            ("SASL_SSL", wrong(login("OAUTHBEARER")), "invalid_client"),
            ("PLAINTEXT", String::new(), "check that it uses PLAINTEXT"),
        ] {
            fails_with(cluster, &copy(protocol, &options)?, reason)?;
        }
        // The broker has ended the first logins by now, and a job that had failed would not have been restarted.
        wait::until_true("new tokens", LATER, || {
            Ok(issued.load(Ordering::Relaxed) > before + 2)
        })?;
        kafka.produce(&input, [r#"{"id":2}"#])?;
        assert_eq!(kafka.wait_values(&output, 2 * good.len())?.len(), 2 * good.len());
        Ok(())
    });
}
