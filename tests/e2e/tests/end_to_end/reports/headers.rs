//! Tests records with headers.

use anyhow::{Context as _, Result, ensure};
use common::{
    avro::wire,
    kafka::partitioner::partition_of,
    schema::{SITE_ATTACK_REPORT, SiteAttackVerdict::UnderAttack},
};
use e2e::{Application, TIMEOUT, run_test, until};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    message::{Header, Headers as _, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};

use crate::report;

type Headers = Vec<(String, Option<Vec<u8>>)>;

/// The headers of the record at this place.
fn headers_at(app: &Application, topic: &str, partition: i32, offset: i64) -> Result<Headers> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", app.bootstrap());
    let consumer: BaseConsumer = config.set("group.id", "headers").create()?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, partition, Offset::Offset(offset))?;
    consumer.assign(&list)?;
    let message = consumer.iter().next().context("no record")??;
    let headers = message.headers().into_iter().flat_map(|all| all.iter());
    let owned = |h: Header<'_, &[u8]>| (h.key.to_owned(), h.value.map(<[u8]>::to_vec));
    Ok(headers.map(owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_can_name_the_schema_and_headers_stay_with_their_record() -> Result<()> {
    run_test("headers", async |app| {
        let service = app.state_service("a", &[("quorum", "1"), ("partitions", "2")])?;
        service.ready().await?;
        let (topics, names, api) = (app.topics()?, app.names(), service.api().await?);
        let encoder = topics
            .registry()
            .encoder(&names.reports, SITE_ATTACK_REPORT)
            .await;
        let producer: FutureProducer = ClientConfig::new()
            .set("bootstrap.servers", app.bootstrap())
            .create()?;
        let trace: Headers = vec![
            ("trace".into(), Some(b"7".to_vec())),
            ("empty".into(), None),
        ];
        let send = async |site: &str, is_misrouted: bool, value: &[u8], schema: Option<&[u8]>| {
            let own = trace
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_deref()));
            let all = own.chain(schema.map(|schema| (wire::SCHEMA_HEADER, Some(schema))));
            let headers = all.fold(OwnedHeaders::new(), |all, (key, value)| {
                all.insert(Header { key, value })
            });
            let partition = (partition_of(site.as_bytes(), 2) + u32::from(is_misrouted)) % 2;
            let record = FutureRecord::to(&names.reports).partition(partition.try_into()?);
            let record = record.key(site).payload(value).headers(headers);
            producer.send(record, TIMEOUT).await.map_err(|(e, _)| e)?;
            anyhow::Ok(())
        };
        let cases = [
            ("framed", false),
            ("header", false),
            ("framed", true),
            ("header", true),
        ];
        for (form, is_misrouted) in cases {
            let site = format!("{form}-{is_misrouted}.example.com");
            let value = encoder.encode(&report(&site, "waf-1", UnderAttack, 1))?;
            let (frame, datum) = value.split_at(wire::HEADER_LEN);
            match form {
                "header" => send(&site, is_misrouted, datum, Some(frame)).await?,
                _ => send(&site, is_misrouted, &value, None).await?,
            }
            let look = async || api.reports(&site).await;
            until(&site, TIMEOUT, look, |reports| reports.len() == 1).await?;
            let records = topics.read(&names.reports).await?;
            let right = i32::try_from(partition_of(site.as_bytes(), 2))?;
            let mut copies = records.iter().filter(|r| r.key_text() == site);
            let copy = copies.find(|r| r.partition == right).context("no record")?;
            let headers = headers_at(app, &names.reports, right, copy.offset)?;
            ensure!((headers[0].0 == "shared-state.time") == is_misrouted);
            ensure!(headers[2 * usize::from(is_misrouted)..].starts_with(&trace));
        }

        let (_, said) = app.command("state-service", &["backtest"]).await?;
        ensure!(said.contains("4 with today's rules"), "{said}");

        // This registry knows no GUID.
        let guid = [1; 17];
        send("text.example.com", false, b"text", None).await?;
        send("guid.example.com", false, b"datum", Some(&guid)).await?;
        let look = async || topics.read(&names.dead_letters).await;
        for letter in until("two dead letters", TIMEOUT, look, |all| all.len() == 2).await? {
            let mut expected = trace.clone();
            if letter.key_text().starts_with("guid") {
                expected.push(("source.__value_schema_id".into(), Some(guid.into())));
            }
            ensure!(
                headers_at(app, &names.dead_letters, letter.partition, letter.offset)? == expected
            );
        }
        let letters = topics.dead_letters().await?;
        ensure!(
            letters
                .iter()
                .any(|letter| letter.reason == "unknown-schema"),
            "{letters:?}"
        );
        Ok(())
    })
    .await
}
