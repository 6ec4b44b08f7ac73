//! Watches one key of etcd, with a connection for each watcher.

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use crate::{Etcd, Failure, PutRequest, PutResponse, watch};

const KEY: Bytes = Bytes::from_static(b"watched");

/// The used messages of etcd's `rpc.proto` and `kv.proto`, with their field numbers.
#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchCreateRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchResponse {
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Event {
    #[prost(message, required, tag = "2")]
    kv: KeyValue,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeyValue {
    #[prost(string, tag = "5")]
    value: String,
}

async fn watcher(
    server: Endpoint,
) -> Result<impl Stream<Item = Result<u64, Failure>> + Send + Unpin, Failure> {
    let mut grpc = Grpc::new(server.connect().await?);
    grpc.ready().await?;
    let create = Some(WatchCreateRequest { key: KEY });
    let requests = stream::iter([WatchRequest { create }]).chain(stream::pending());
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
    let responses = grpc.streaming(Request::new(requests), path, codec).await?;
    let mut responses = responses.into_inner();
    responses.message().await?.ok_or("no watch was created")?;
    let numbers = responses.err_into::<Failure>().map_ok(|response| {
        let events = response.events.into_iter();
        stream::iter(events.map(|it| Ok::<u64, Failure>(it.kv.value.parse()?)))
    });
    Ok(numbers.try_flatten())
}

/// The writer uses the first server, and the watchers take turns among all.
pub(crate) async fn measure(servers: &[Endpoint], count: usize) -> Result<String, Failure> {
    let mut watchers = Vec::new();
    for server in servers.iter().cycle().take(count) {
        watchers.push(watcher(server.clone()).await?);
    }
    let channels = servers.iter().map(|it| Grpc::new(it.connect_lazy()));
    let mut writer = Etcd {
        channels: channels.collect(),
        present: 0,
        stale: false,
    };
    let write = async |number: u64| {
        let (key, value) = (KEY, number.to_string().into());
        let put = writer.once("/etcdserverpb.KV/Put", PutRequest { key, value });
        let PutResponse {} = put.await?;
        Ok(())
    };
    watch::measure(watchers, write).await
}
