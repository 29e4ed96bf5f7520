//! Faults in which an answer is lost: the broker has processed a request, but the instance does not learn the result.

use std::time::Duration;

use ::faults::proxy::ApiKey;
use anyhow::{Result, ensure};
use e2e::{Service, eventually};

use super::Kind;
use super::inject::{Scene, Told};

/// Time limit for the instance to send the request whose answer is dropped. An instance that processes partitions sends
/// several such requests per second.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Drops the next one or two answers to the request that the planned fault names, and closes the connection each time.
pub(super) async fn lose(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    let request = match scene.step.kind {
        Kind::DropEndTxn => ApiKey::EndTxn,
        Kind::DropAddPartitions => ApiKey::AddPartitionsToTxn,
        Kind::DropAddOffsets => ApiKey::AddOffsetsToTxn,
        Kind::DropOffsetCommit => ApiKey::TxnOffsetCommit,
        Kind::DropProduce => ApiKey::Produce,
        _ => ApiKey::InitProducerId,
    };
    let proxy = &scene.victim.proxy;
    let before = proxy.dropped();
    // In some cases, the answer to the repeated request is lost too.
    let count = if scene.step.variant.is_multiple_of(5) {
        2
    } else {
        1
    };
    proxy.drop_answer(request, count);
    if request == ApiKey::InitProducerId {
        // A running instance does not send this request again. So restart it.
        service.kill().await?;
        service.restart().await?;
    }
    let look = async || {
        let lost = proxy.dropped() - before;
        ensure!(lost == count, "{lost} of {count}");
        Ok(())
    };
    let hit = eventually("the answers are lost", TIMEOUT, look).await;
    proxy.drop_answer(request, 0);
    let lost = proxy.dropped() - before;
    Ok(match hit {
        Ok(()) => Told::note(format!("{lost} lost")),
        Err(_) if lost == 0 => Told::missed("no such request came"),
        Err(_) => Told::note(format!(
            "{lost} of {count} lost: no more such requests came"
        )),
    })
}
