//! This instance's view of itself and the cluster.

use super::{
    InstanceSettings,
    health::InstanceHealth,
    query::{ClusterView, InstanceView, StandbyView, TaskView},
    tasks::LocalStores,
};
use crate::membership::{InstanceStatus, controller::Controller};

pub(super) fn of<P>(
    settings: &InstanceSettings<P>,
    controller: &Controller,
    health: &InstanceHealth,
    local: &LocalStores,
) -> ClusterView {
    let cluster = controller.cluster();
    let plan = cluster.plan();
    let running = |partition: u32, owner: Option<&String>| {
        let owner = owner?;
        let mut present = cluster.members().filter(|(_, _, present)| *present);
        let (_, row, _) = present.find(|(id, _, _)| *id == owner)?;
        Some(row.tasks.get(&partition)?.running)
    };
    let standby = |partition: u32, id: &String| StandbyView {
        instance: id.clone(),
        lag: cluster.lag(partition, id),
    };
    let tasks = plan.iter().flat_map(|plan| (0u32..).zip(&plan.tasks));
    ClusterView {
        instance: settings.identity.instance_id.clone(),
        application_id: settings.application_id.clone(),
        plan: plan.map_or(0, |plan| plan.number),
        leader: plan.map(|plan| plan.leader.clone()),
        partitions: settings.partitions,
        instances: cluster
            .members()
            .filter(|(_, row, _)| row.status == InstanceStatus::Present)
            .map(|(id, row, present)| InstanceView {
                id: id.clone(),
                endpoint: row.endpoint.clone(),
                rack: row.rack.clone(),
                present,
                restores: row.restores.clone(),
            })
            .collect(),
        tasks: tasks
            .map(|(partition, task)| TaskView {
                partition,
                owner: task.owner.clone(),
                running: running(partition, task.owner.as_ref()).unwrap_or(false),
                standbys: task
                    .standbys
                    .iter()
                    .map(|id| standby(partition, id))
                    .collect(),
                warming_up: task.warming_up.as_ref().map(|id| standby(partition, id)),
            })
            .collect(),
        stores: local.restores(),
        strangers: health.strangers.clone(),
        stuck: health.stuck.clone(),
        not_ready: health.not_ready(controller),
        is_leaving: controller.is_leaving(),
    }
}
