//! Asks the brokers which operations on topics and groups they allow this program, and why they refuse a topic or its settings.
//!
//! A single request covers all topics (KIP-430). The module needs `unsafe`, because rdkafka has no safe function for
//! this request, and drops the brokers' reason for refusing a topic.

#![allow(unsafe_code)]

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{CStr, CString, c_char},
    ptr, slice,
    time::{Duration, Instant},
};

use rdkafka::{
    ClientConfig, ClientContext, TopicPartitionList,
    bindings::{
        self as rdsys, rd_kafka_AclOperation_t as AclOperation, rd_kafka_admin_op_t as AdminOp,
        rd_kafka_resp_err_t as Code,
    },
    client::Client,
    consumer::Consumer as _,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
};

use super::{
    Consumer, create,
    native::{c_text, text},
};

/// An operation that brokers allow or refuse. Each variant has the name that the tool `kafka-acls` uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Create a topic. Not needed if the topic exists.
    Create,
    /// Read records of a topic, or commit offsets of a group. Includes `Describe`.
    Read,
    /// Write records to a topic, or use a transactional id. Includes `Describe`.
    Write,
    /// Delete a topic or a group. Includes `Describe`.
    Delete,
    /// See that a topic or a group exists.
    Describe,
    /// Read the settings of a topic.
    DescribeConfigs,
}

/// What the brokers allow a program to do with a topic or a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Access {
    /// The program may do these operations.
    Allowed(BTreeSet<Operation>),
    /// The program may not even see whether the topic or group exists.
    Refused,
    /// The topic does not exist.
    Absent,
    /// The brokers do not say what they allow.
    Untold,
}

impl Access {
    /// Converts the list of allowed operations that a broker returned. A program can describe each resource that it can
    /// see. So a list without `Describe` means that the broker does not report allowed operations.
    #[must_use]
    pub fn of(allowed: impl Iterator<Item = Operation>) -> Self {
        let allowed: BTreeSet<Operation> = allowed.collect();
        if allowed.contains(&Operation::Describe) {
            Self::Allowed(allowed)
        } else {
            Self::Untold
        }
    }
}

/// A topic as the brokers describe it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicAccess {
    /// Name of the topic.
    pub name: String,
    /// The id of the topic. A topic that was deleted and created again has another one. `None` if the topic cannot be
    /// described, or the brokers tell no ids.
    pub id: Option<u128>,
    /// The number of partitions; 0 if the topic cannot be described.
    pub partitions: u32,
    /// What this program may do with the topic.
    pub access: Access,
}

/// Asks the brokers about these topics. Never creates a topic. Blocks for up to `within`.
///
/// # Errors
/// The brokers do not answer in time, or do not support the request.
pub fn topics<C: ClientContext>(
    client: &Client<C>,
    names: &[&str],
    within: Duration,
) -> KafkaResult<Vec<TopicAccess>> {
    let names = names.iter().map(|name| CString::new(*name));
    let names: Vec<CString> = names
        .collect::<Result<_, _>>()
        .map_err(|error| KafkaError::AdminOpCreation(error.to_string()))?;
    let mut names: Vec<*const c_char> = names.iter().map(|name| name.as_ptr()).collect();
    let operation = AdminOp::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    // SAFETY: the client and the names are alive, and librdkafka copies the names.
    let answer = ask(client, operation, within, |options, queue| unsafe {
        // This cannot fail, because the option exists for this request.
        let refused = rdsys::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
        if !refused.is_null() {
            rdsys::rd_kafka_error_destroy(refused);
        }
        let topics =
            rdsys::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        rdsys::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
        rdsys::rd_kafka_TopicCollection_destroy(topics);
    })?;
    let mut count = 0;
    // SAFETY: the event has a result of this type, and everything read from the result lives as long as the event.
    unsafe {
        let result = rdsys::rd_kafka_event_DescribeTopics_result(answer.0);
        let topics = rdsys::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
        let topics = array(topics.cast_const(), count).iter().map(|topic| {
            let name = CStr::from_ptr(rdsys::rd_kafka_TopicDescription_name(*topic));
            let error = rdsys::rd_kafka_TopicDescription_error(*topic);
            let (mut partitions, mut operations) = (0, 0);
            rdsys::rd_kafka_TopicDescription_partitions(*topic, &raw mut partitions);
            let allowed =
                rdsys::rd_kafka_TopicDescription_authorized_operations(*topic, &raw mut operations);
            let id = rdsys::rd_kafka_TopicDescription_topic_id(*topic);
            let high = rdsys::rd_kafka_Uuid_most_significant_bits(id).cast_unsigned();
            let low = rdsys::rd_kafka_Uuid_least_significant_bits(id).cast_unsigned();
            let id = u128::from(high) << 64 | u128::from(low);
            TopicAccess {
                id: (id != 0).then_some(id),
                name: name.to_string_lossy().into_owned(),
                partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
                access: access(error, array(allowed, operations)),
            }
        });
        Ok(topics.collect())
    }
}

/// Creates a topic. Returns `None`, or the code and the words with which the brokers refuse it. Blocks for up to
/// `within`.
pub(crate) fn create_topic<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    (partitions, replicas): (i32, i32),
    settings: &[(&str, &str)],
    within: Duration,
) -> KafkaResult<Option<(RDKafkaErrorCode, String)>> {
    let mut why: [c_char; 256] = [0; 256];
    // SAFETY: the client is alive, and librdkafka copies all texts. The topic is destroyed once, after its last use.
    // The event has a result of this type, which lives as long as the event.
    unsafe {
        let mut topic = rdsys::rd_kafka_NewTopic_new(
            c_text(name).as_ptr(),
            partitions,
            replicas,
            why.as_mut_ptr(),
            why.len(),
        );
        if topic.is_null() {
            return Ok(Some((
                RDKafkaErrorCode::InvalidArgument,
                text(why.as_ptr()),
            )));
        }
        for (key, value) in settings {
            rdsys::rd_kafka_NewTopic_set_config(
                topic,
                c_text(key).as_ptr(),
                c_text(value).as_ptr(),
            );
        }
        let operation = AdminOp::RD_KAFKA_ADMIN_OP_CREATETOPICS;
        let answer = ask(client, operation, within, |options, queue| {
            rdsys::rd_kafka_CreateTopics(client.native_ptr(), &raw mut topic, 1, options, queue);
            rdsys::rd_kafka_NewTopic_destroy(topic);
        })?;
        let mut count = 0;
        let result = rdsys::rd_kafka_event_CreateTopics_result(answer.0);
        let topics = rdsys::rd_kafka_CreateTopics_result_topics(result, &raw mut count);
        Ok(array(topics.cast_const(), count).iter().find_map(|topic| {
            let code = rdsys::rd_kafka_topic_result_error(*topic).into();
            let words = text(rdsys::rd_kafka_topic_result_error_string(*topic));
            (code != RDKafkaErrorCode::NoError).then_some((code, words))
        }))
    }
}

/// Changes one setting of a topic, and keeps the others. Returns `None`, or the code and the words with which the brokers
/// refuse. Blocks for up to `within`.
pub(crate) fn change_setting<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    (key, value): (&str, &str),
    within: Duration,
) -> KafkaResult<Option<(RDKafkaErrorCode, String)>> {
    let kind = rdsys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
    // SAFETY: the client is alive, and librdkafka copies all texts. The resource is destroyed once, after its last use.
    // The event has a result of this type, which lives as long as the event.
    unsafe {
        let mut resource = rdsys::rd_kafka_ConfigResource_new(kind, c_text(topic).as_ptr());
        if resource.is_null() {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::InvalidTopic));
        }
        // This cannot fail, because the operation is valid, and has a key and a value.
        rdsys::rd_kafka_ConfigResource_add_incremental_config(
            resource,
            c_text(key).as_ptr(),
            rdsys::rd_kafka_AlterConfigOpType_t::RD_KAFKA_ALTER_CONFIG_OP_TYPE_SET,
            c_text(value).as_ptr(),
        );
        let operation = AdminOp::RD_KAFKA_ADMIN_OP_INCREMENTALALTERCONFIGS;
        let answer = ask(client, operation, within, |options, queue| {
            let client = client.native_ptr();
            rdsys::rd_kafka_IncrementalAlterConfigs(client, &raw mut resource, 1, options, queue);
            rdsys::rd_kafka_ConfigResource_destroy(resource);
        });
        let answer = match answer {
            Err(KafkaError::AdminOp(code @ RDKafkaErrorCode::UnsupportedFeature)) => {
                return Ok(Some((code, code.to_string())));
            }
            other => other?,
        };
        let mut count = 0;
        let result = rdsys::rd_kafka_event_IncrementalAlterConfigs_result(answer.0);
        let all = rdsys::rd_kafka_IncrementalAlterConfigs_result_resources(result, &raw mut count);
        Ok(array(all.cast_const(), count).iter().find_map(|one| {
            let code = rdsys::rd_kafka_ConfigResource_error(*one).into();
            let words = text(rdsys::rd_kafka_ConfigResource_error_string(*one));
            (code != RDKafkaErrorCode::NoError).then_some((code, words))
        }))
    }
}

/// Asks whether a topic may get these settings in place of its own, and changes nothing. Returns `None`, or the words with
/// which the brokers refuse. Blocks for up to `within`.
///
/// # Errors
/// The brokers do not answer in time.
pub fn check_settings<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    settings: &BTreeMap<String, String>,
    within: Duration,
) -> KafkaResult<Option<String>> {
    let kind = rdsys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
    // SAFETY: the client is alive, and librdkafka copies all texts. The resource is destroyed once, after its last use.
    // The event has a result of this type, which lives as long as the event.
    unsafe {
        let mut resource = rdsys::rd_kafka_ConfigResource_new(kind, c_text(topic).as_ptr());
        if resource.is_null() {
            return Ok(Some("the name is invalid".to_owned()));
        }
        for (key, value) in settings {
            rdsys::rd_kafka_ConfigResource_set_config(
                resource,
                c_text(key).as_ptr(),
                c_text(value).as_ptr(),
            );
        }
        let operation = AdminOp::RD_KAFKA_ADMIN_OP_ALTERCONFIGS;
        let answer = ask(client, operation, within, |options, queue| {
            // This cannot fail, because the option exists for this request.
            rdsys::rd_kafka_AdminOptions_set_validate_only(options, 1, ptr::null_mut(), 0);
            rdsys::rd_kafka_AlterConfigs(client.native_ptr(), &raw mut resource, 1, options, queue);
            rdsys::rd_kafka_ConfigResource_destroy(resource);
        })?;
        let mut count = 0;
        let result = rdsys::rd_kafka_event_AlterConfigs_result(answer.0);
        let resources = rdsys::rd_kafka_AlterConfigs_result_resources(result, &raw mut count);
        let refused = array(resources.cast_const(), count).iter().find(|one| {
            rdsys::rd_kafka_ConfigResource_error(**one) != Code::RD_KAFKA_RESP_ERR_NO_ERROR
        });
        Ok(refused.map(|one| text(rdsys::rd_kafka_ConfigResource_error_string(*one))))
    }
}

/// Returns `true` if the brokers do not let a client with these settings use its consumer group. Returns `false` if
/// they do, or do not answer in time.
///
/// To find out, a consumer looks up the coordinator of its group. It does not request the allowed operations of the
/// group, because that can abort the process if the coordinator goes away (librdkafka issue 4605, open as of 2.16).
#[must_use]
pub fn refuses_group(config: &ClientConfig, within: Duration) -> bool {
    let Ok(consumer) = create::<Consumer>(config) else {
        return false;
    };
    let deadline = Instant::now() + within;
    let step = Duration::from_millis(50);
    while Instant::now() < deadline {
        if let Some(Err(error)) = consumer.poll(step)
            && error.rdkafka_error_code() == Some(RDKafkaErrorCode::GroupAuthorizationFailed)
        {
            return true;
        }
        // This call succeeds as soon as the client knows the coordinator of its group.
        if consumer
            .committed_offsets(TopicPartitionList::new(), step)
            .is_ok()
        {
            return false;
        }
    }
    false
}

/// # Safety
/// `error` must be null or valid.
unsafe fn access(error: *const rdsys::rd_kafka_error_t, allowed: &[AclOperation]) -> Access {
    let code = if error.is_null() {
        Code::RD_KAFKA_RESP_ERR_NO_ERROR
    } else {
        // SAFETY: the caller guarantees that a pointer that is not null is valid.
        unsafe { rdsys::rd_kafka_error_code(error) }
    };
    match code {
        Code::RD_KAFKA_RESP_ERR_NO_ERROR => {
            Access::of(allowed.iter().filter_map(|allowed| operation(*allowed)))
        }
        Code::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART => Access::Absent,
        Code::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED => Access::Refused,
        _ => Access::Untold,
    }
}

fn operation(operation: AclOperation) -> Option<Operation> {
    match operation {
        AclOperation::RD_KAFKA_ACL_OPERATION_READ => Some(Operation::Read),
        AclOperation::RD_KAFKA_ACL_OPERATION_WRITE => Some(Operation::Write),
        AclOperation::RD_KAFKA_ACL_OPERATION_DELETE => Some(Operation::Delete),
        AclOperation::RD_KAFKA_ACL_OPERATION_DESCRIBE => Some(Operation::Describe),
        AclOperation::RD_KAFKA_ACL_OPERATION_DESCRIBE_CONFIGS => Some(Operation::DescribeConfigs),
        _ => None,
    }
}

/// The event with librdkafka's answer to a request. Dropping it frees the event with everything in it.
struct AdminResult(*mut rdsys::rd_kafka_event_t);

impl Drop for AdminResult {
    fn drop(&mut self) {
        // SAFETY: this struct owns the event, and `drop` runs once.
        unsafe { rdsys::rd_kafka_event_destroy(self.0) }
    }
}

/// Lets `send` start a request with the given options and queue, and waits for the answer.
fn ask<C: ClientContext>(
    client: &Client<C>,
    operation: AdminOp,
    within: Duration,
    send: impl FnOnce(*mut rdsys::rd_kafka_AdminOptions_t, *mut rdsys::rd_kafka_queue_t),
) -> KafkaResult<AdminResult> {
    let client = client.native_ptr();
    let within_ms = i32::try_from(within.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: the client is alive. Each object created here is destroyed once, after its last use. librdkafka drops an
    // answer that comes after the queue was destroyed.
    let answer = unsafe {
        let options = rdsys::rd_kafka_AdminOptions_new(client, operation);
        // This cannot fail, because the value is in range.
        rdsys::rd_kafka_AdminOptions_set_request_timeout(options, within_ms, ptr::null_mut(), 0);
        let queue = rdsys::rd_kafka_queue_new(client);
        send(options, queue);
        // The request has its own timeout, after which librdkafka returns an error. So wait a second longer.
        let event = rdsys::rd_kafka_queue_poll(queue, within_ms.saturating_add(1_000));
        rdsys::rd_kafka_queue_destroy(queue);
        rdsys::rd_kafka_AdminOptions_destroy(options);
        event
    };
    if answer.is_null() {
        return Err(KafkaError::AdminOp(
            Code::RD_KAFKA_RESP_ERR__TIMED_OUT.into(),
        ));
    }
    let answer = AdminResult(answer);
    // SAFETY: `answer` owns the event.
    match unsafe { rdsys::rd_kafka_event_error(answer.0) } {
        Code::RD_KAFKA_RESP_ERR_NO_ERROR => Ok(answer),
        code => Err(KafkaError::AdminOp(code.into())),
    }
}

/// # Safety
/// `pointer` is null or points to `len` elements that are valid for `'a`.
unsafe fn array<'a, T>(pointer: *const T, len: usize) -> &'a [T] {
    if pointer.is_null() {
        &[]
    } else {
        // SAFETY: the caller guarantees that `pointer` is valid for `len` elements.
        unsafe { slice::from_raw_parts(pointer, len) }
    }
}
