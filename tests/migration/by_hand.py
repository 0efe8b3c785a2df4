"""Takes and answers tasks one by one, so that a test decides when a workflow moves, and no worker keeps polling."""

from datetime import timedelta

from servers import eventually
from temporalio.api.command.v1 import Command
from temporalio.api.enums.v1 import EventType, ParentClosePolicy
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeTaskQueueRequest,
    PollActivityTaskQueueRequest,
    PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest,
)

POLLS_MAX = 5
POLL_TIMEOUT = timedelta(seconds=12)
COMPLETE = Command(
    command_type="COMMAND_TYPE_COMPLETE_WORKFLOW_EXECUTION", complete_workflow_execution_command_attributes={}
)


async def take(poll, request):
    """Polls again as a worker does, because Temporal can leave a poll empty although a task waits."""
    for _ in range(POLLS_MAX):
        if (task := await poll(request, timeout=POLL_TIMEOUT)).task_token:
            return task
    raise AssertionError(f"the queue {request.task_queue.name} gives no task")


async def run_task(client, queue, *commands, identity="me"):
    """Temporal does not list a poller without an identity, so `finish` does not wait for it."""
    poll = PollWorkflowTaskQueueRequest(namespace=client.namespace, task_queue=TaskQueue(name=queue), identity=identity)
    task = await take(client.workflow_service.poll_workflow_task_queue, poll)
    answer = RespondWorkflowTaskCompletedRequest(
        namespace=client.namespace, task_token=task.task_token, commands=commands
    )
    await client.workflow_service.respond_workflow_task_completed(answer)
    return task


async def take_activity(client, queue):
    """Temporal loses a task whose start takes a second if a poll was waiting for it, but not one from the backlog."""
    request = DescribeTaskQueueRequest(
        namespace=client.namespace,
        task_queue=TaskQueue(name=queue),
        task_queue_type="TASK_QUEUE_TYPE_ACTIVITY",
        include_task_queue_status=True,
    )

    async def has_a_backlog():
        return (await client.workflow_service.describe_task_queue(request)).task_queue_status.backlog_count_hint

    await eventually(has_a_backlog, POLLS_MAX * POLL_TIMEOUT.seconds)
    return await poll_activity(client, queue)


async def poll_activity(client, queue):
    poll = PollActivityTaskQueueRequest(namespace=client.namespace, task_queue=TaskQueue(name=queue), identity="me")
    return await take(client.workflow_service.poll_activity_task_queue, poll)


def command(kind, **attributes):
    return Command(command_type=f"COMMAND_TYPE_{kind.upper()}", **{f"{kind}_command_attributes": attributes})


def schedule_activity(queue, **more):
    options = {"activity_id": "1", "activity_type": {"name": "Pay"}, "start_to_close_timeout": {"seconds": 600}}
    return command("schedule_activity_task", task_queue={"name": queue}, **options | more)


def start_child(workflow_id, policy):
    attributes = {
        "workflow_id": workflow_id,
        "workflow_type": {"name": "Child"},
        "task_queue": {"name": "children"},
        "parent_close_policy": ParentClosePolicy.Value(f"PARENT_CLOSE_POLICY_{policy}"),
    }
    return Command(
        command_type="COMMAND_TYPE_START_CHILD_WORKFLOW_EXECUTION",
        start_child_workflow_execution_command_attributes=attributes,
    )


async def event_types(client, workflow_id):
    history = await client.get_workflow_handle(workflow_id).fetch_history()
    return [EventType.Name(event.event_type).removeprefix("EVENT_TYPE_") for event in history.events]
