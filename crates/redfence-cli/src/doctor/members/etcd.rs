//! Asks one etcd member for its status.

use etcd_client::{Channel, Client, Error, GetOptions, ResponseHeader};
use hyper_util::rt::TokioIo;
use redfence::lock::ByteStream;
use tonic::transport::{Endpoint, Uri};

use super::status::{History, MemberStatus};

/// The error messages for a request without a user, or from a certificate's user who lacks the permission.
const AUTH_ERRORS: [&str; 2] = ["user name is empty", "permission denied"];

/// Sends no password: if the status requires a login, most versions accept only root.
pub(super) async fn status(stream: Box<dyn ByteStream>, url: &str) -> Result<MemberStatus, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let endpoint = format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default());
    let mut stream = Some(TokioIo::new(stream));
    let connector =
        tower::service_fn(move |_: Uri| std::future::ready(stream.take().ok_or("the connection has ended")));
    let request = async {
        // The stream is already encrypted if the URL asks for that.
        let channel = Endpoint::from_static("http://etcd")
            .origin(endpoint.parse()?)
            .connect_with_connector(connector)
            .await?;
        let mut client = Client::from_channel(Channel::Tonic(channel), None).await?;
        let status = client.status().await?;
        Ok((status, history(&mut client).await))
    };
    match request.await {
        Ok((status, history)) => Ok(MemberStatus {
            history,
            server: format!("etcd {}", status.version()),
            has_leader: Some(status.leader() != 0),
            cluster_id: status.header().map(ResponseHeader::cluster_id),
            alarms: status.errors().to_vec(),
            ..MemberStatus::default()
        }),
        Err(Error::GRpcStatus(status))
            if AUTH_ERRORS.iter().any(|words| status.message().contains(words)) =>
        {
            Ok(MemberStatus { server: "etcd".to_owned(), ..MemberStatus::default() })
        }
        // Omit the error's sources, which only repeat the message.
        Err(Error::GRpcStatus(status)) => Err(status.message().to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// etcd does not report its compaction setting, but refuses to read a revision that it has compacted.
async fn history(client: &mut Client) -> History {
    let first_revision = GetOptions::new().with_revision(1).with_count_only().with_serializable();
    match client.get("redfence", Some(first_revision)).await {
        Ok(reply) => History::Whole { revisions: reply.header().map_or(0, ResponseHeader::revision) },
        Err(Error::GRpcStatus(status)) if status.message().contains("has been compacted") => {
            History::Compacted
        }
        Err(_) => History::Unreadable,
    }
}
