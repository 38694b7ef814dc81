//! Generates a request for each gRPC call from its descriptor, and sends it.

use anyhow::{Context, ensure};
use bytes::{Buf, BufMut, Bytes};
use cluster_model::{Call, Role};
use host_util::testing::PATIENCE;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor,
    MethodDescriptor, Value,
};
use tests::cluster::TestCluster;
use tests::invariants;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::values::Values;
use super::{Caller, Exchange, Sender};

/// Larger requests are cut down to this, so that they reach the pipeline and not only the transport's limit.
const REQUEST_BYTES_MAX: usize = 3 << 20;

pub struct Client {
    channel: Channel,
    methods: Vec<(Call, MethodDescriptor)>,
}

impl Client {
    /// Connects to the first node's socket, where a token replaces the local user's rights.
    pub fn new(cluster: &TestCluster) -> anyhow::Result<Client> {
        let mut methods = Vec::new();
        for service in DescriptorPool::decode(proto::DESCRIPTORS)?.services() {
            if service.package_name() == "baton.admin.v1" {
                let calls = service.methods();
                methods.extend(calls.filter_map(|it| Some((Call::parse(it.name())?, it))));
            }
        }
        ensure!(methods.len() == Call::ALL.len(), "some call has no method");
        let channel = proto::unix::channel(cluster.local.nodes[0].folder.join("clusterd.sock"));
        Ok(Client { channel, methods })
    }

    pub(super) async fn call_everything(
        &self,
        sender: &Sender,
        caller: &Caller,
        values: &mut Values<'_>,
    ) -> anyhow::Result<Vec<Exchange>> {
        let mut exchanges = Vec::new();
        for (call, method) in &self.methods {
            values.begin(call.as_str());
            let request = message(&method.input(), values)?;
            let change = (call.role() > Role::Viewer && caller.role >= call.role()).then(|| {
                let mut change = invariants::Request::call(call.as_str());
                describe(&request, &mut change);
                change
            });
            let request = request.encode_to_vec();
            let text = String::from_utf8_lossy(&request).into_owned();
            let sent = async {
                let answer =
                    tokio::time::timeout(PATIENCE, self.send(caller, method, request)).await;
                let answer =
                    answer.with_context(|| format!("{call} was not answered: {text:.2000}"))?;
                let has_succeeded = answer.is_ok();
                anyhow::Ok((answer, has_succeeded))
            };
            let answer = sender.send(change, sent).await?;
            // The role is checked before any value. The refusal of a stream can overtake its message.
            // A request beyond the transport's limit is refused without being decoded.
            let is_undecoded = answer
                .as_ref()
                .is_err_and(|it| it.message().contains("too many fields"));
            if caller.role < call.role() && !method.is_client_streaming() && !is_undecoded {
                let code = answer.as_ref().err().map(Status::code);
                ensure!(code == Some(Code::PermissionDenied), "{call}: {answer:?}");
            }
            exchanges.push(Exchange {
                call: call.to_string(),
                request: text,
                is_error: answer.is_err(),
                answer: answer.unwrap_or_else(|error| format!("{error:?}")),
            });
        }
        Ok(exchanges)
    }

    /// Returns the metadata and the replies. The texts in an encoded message are readable.
    async fn send(
        &self,
        caller: &Caller,
        method: &MethodDescriptor,
        request: Vec<u8>,
    ) -> Result<String, Status> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut request = Request::new(tokio_stream::once(Bytes::from(request)));
        let token = caller.token.bearer().parse().expect("a token is ASCII");
        request.metadata_mut().insert("authorization", token);
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let path = path.parse().expect("a method's name is a path");
        let response = grpc.streaming(request, path, Unparsed).await?;
        let mut answer = format!("{:?}", response.metadata());
        // A console may stay silent, and a watch may never end.
        let replies_max = match method.name() {
            "VmConsole" | "VmScreen" | "VmDisks" => 0,
            "Events" => usize::MAX,
            _ => 1,
        };
        let mut replies = response.into_inner();
        for _ in 0..replies_max {
            let Some(reply) = replies.message().await? else {
                break;
            };
            answer += &String::from_utf8_lossy(&reply);
        }
        Ok(answer)
    }
}

fn message(
    descriptor: &MessageDescriptor,
    values: &mut Values<'_>,
) -> anyhow::Result<DynamicMessage> {
    let mut message = DynamicMessage::new(descriptor.clone());
    if descriptor.name() == "VmSpec"
        && let Some(spec) = values.spec()
    {
        message.transcode_from(&serde_json::from_value::<proto::admin::VmSpec>(spec)?)?;
        return Ok(message);
    }
    for field in descriptor.fields() {
        let is_only_field = descriptor.fields().len() == 1;
        if values.wants(field.name()) || is_only_field {
            message.set_field(&field, field_value(&field, values)?);
            if message.encoded_len() > REQUEST_BYTES_MAX {
                message.clear_field(&field);
            }
        }
    }
    Ok(message)
}

/// Adds the names and values of the fields that are set.
fn describe(message: &DynamicMessage, request: &mut invariants::Request) {
    for (field, value) in message
        .fields()
        .filter(|(_, it)| it.as_bool() != Some(false))
    {
        request.add(field.name());
        // A generated list repeats one element.
        match (
            value.as_list().and_then(<[Value]>::first).unwrap_or(value),
            field.kind(),
        ) {
            (Value::String(text), _) => request.add(text),
            (Value::Message(nested), _) => describe(nested, request),
            (Value::EnumNumber(number), Kind::Enum(known)) => {
                if let Some(variant) = known.get_value(*number) {
                    request.add(&variant.name().to_lowercase());
                }
            }
            _ => {}
        }
    }
}

fn field_value(field: &FieldDescriptor, values: &mut Values<'_>) -> anyhow::Result<Value> {
    if field.is_map() {
        let entry = (
            MapKey::String(values.text("label")),
            Value::String(values.text("label")),
        );
        return Ok(Value::Map([entry].into()));
    }
    let value = element(field, values)?;
    if !field.is_list() {
        return Ok(value);
    }
    let size = match &value {
        Value::String(text) => text.len(),
        Value::Message(message) => message.encoded_len(),
        _ => 0,
    };
    let length = values.length().min(REQUEST_BYTES_MAX / (size + 1));
    Ok(Value::List(vec![value; length]))
}

fn element(field: &FieldDescriptor, values: &mut Values<'_>) -> anyhow::Result<Value> {
    let name = field.name();
    Ok(match field.kind() {
        // The token of a page is no secret, and an error may repeat it.
        Kind::String if field.parent_message().name() == "Page" => {
            Value::String(values.text("page"))
        }
        Kind::String => Value::String(values.text(name)),
        Kind::Bytes => Value::Bytes(vec![0; 512].into()),
        Kind::Bool => Value::Bool(values.chance(0.5)),
        Kind::Uint32 => Value::U32(values.number(name, u32::MAX.into()).try_into()?),
        Kind::Uint64 => Value::U64(values.number(name, u64::MAX)),
        Kind::Enum(known) => {
            let numbers: Vec<i32> = known.values().map(|it| it.number()).chain([99]).collect();
            Value::EnumNumber(values.pick(&numbers))
        }
        Kind::Message(nested) => Value::Message(message(&nested, values)?),
        other => Value::default_value(&other),
    })
}

/// The codec for messages that are already encoded.
struct Unparsed;

impl Codec for Unparsed {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Unparsed;
    type Decoder = Unparsed;

    fn encoder(&mut self) -> Unparsed {
        Unparsed
    }

    fn decoder(&mut self) -> Unparsed {
        Unparsed
    }
}

impl Encoder for Unparsed {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Unparsed {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
