//! A client of etcd's `Put`, with the gRPC library of Holdfast's client. Fields are numbered as in etcd's rpc.proto.

use super::load::Writer;
use crate::rounds::Bench;
use anyhow::Result;
use bytes::Bytes;
use prost::Message;
use test_kit::etcd::Etcd;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

/// `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

pub fn start(bench: &mut Bench) -> Result<Etcd> {
    let etcd = Etcd::start(&bench.directory("etcd")?)?;
    bench.run.add_peer("etcd", &etcd.version()?);
    Ok(etcd)
}

/// Puts a key through any member, and waits until it is committed.
pub async fn put(channel: &Channel, key: String, value: Bytes) -> Result<()> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await?;
    let request = tonic::Request::new(PutRequest {
        key: key.into(),
        value,
    });
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
    grpc.unary(request, path, ProstCodec::<_, ()>::default()).await?;
    Ok(())
}

impl Writer for Channel {
    async fn put(&mut self, key: String, value: Bytes) -> Result<()> {
        put(self, key, value).await
    }
}
