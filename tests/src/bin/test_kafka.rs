//! One Kafka for several test programs. Prints the values for `HOLDFAST_KAFKA` and `KAFKA_STORES`, and serves until its
//! standard input ends.

use test_kit::kafka::{KafkaServer, QUICK_JVM, libs};

fn main() -> anyhow::Result<()> {
    let server = KafkaServer::start(&libs()?, &QUICK_JVM)?;
    println!("{} {}", server.address, server.home.path().display());
    std::io::read_to_string(std::io::stdin())?;
    Ok(())
}
