//! An unsecured cluster on loopback refuses requests for foreign names, which is what DNS rebinding sends.

use anyhow::{Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use test_kit::cluster::{Options, with_cluster};

fn status(address: &str, request: &str, host: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nContent-Length: 0\r\n\r\n"
    )?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line.split(' ').nth(1).unwrap_or_default().to_owned())
}

#[test]
fn foreign_host_names_are_refused() {
    let options = Options::sized(3, 1);
    with_cluster(
        "host-names",
        options.set("web.access-control-allow-origin", "http://proxy.test"),
        |cluster| {
            // Followers pass requests on to the leader.
            for address in cluster.rest().addresses() {
                for request in ["GET /", "GET /v1/jobs", "POST /v1/jobs"] {
                    ensure!(
                        status(&address, request, "other.test:8081")? == "403",
                        "{request} at {address}"
                    );
                }
                for host in [&address, "localhost:8081", "proxy.test"] {
                    ensure!(
                        status(&address, "GET /v1/jobs", host)? == "200",
                        "{host} at {address}"
                    );
                }
            }
            Ok(())
        },
    );
}
