//! The consensus header as metadata of a call, so that a node of another history gets no lease,
//! read or permit.

use prost::Message;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use twinsite_consensus::pb::Header;
use twinsite_consensus::{InboundHandler, MessageRejection, TokioRuntime};
use twinsite_model::NodeId;

/// Metadata key of the encoded header.
const HEADER: &str = "twinsite-header-bin";

/// Adds the header to a call. A guardian, a Redis endpoint and a command have none.
pub(super) struct CallerHeader(pub(super) Option<Header>);

impl Interceptor for CallerHeader {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request.metadata_mut().insert_bin(
                HEADER,
                BinaryMetadataValue::from_bytes(&header.encode_to_vec()),
            );
        }
        Ok(request)
    }
}

/// Rejects a caller whose header shows another history or disk.
pub(super) fn check(
    inbound: &InboundHandler<TokioRuntime>,
    caller: NodeId,
    metadata: &MetadataMap,
) -> Result<(), Status> {
    let Some(value) = metadata.get_bin(HEADER) else {
        return Ok(());
    };

    let header = value
        .to_bytes()
        .ok()
        .and_then(|bytes| Header::decode(bytes).ok());
    let admitted = match header {
        Some(header) if header.from == caller.0 => inbound.admit_caller(&header),
        _ => Err(MessageRejection::Malformed),
    };

    admitted.map_err(|rejection| match rejection {
        // This is no refusal, because the caller may be the node with the right history.
        MessageRejection::OtherHistory(_) => Status::unavailable(rejection.to_string()),
        _ => rejection.mark(Status::permission_denied(rejection.to_string())),
    })
}
