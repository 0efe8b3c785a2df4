"""Random calls on a family of workflows, for the combinations that nobody thought of. Many of them are refused."""

import functools
import random

import golden
from chain import cancel_workflow, continue_as_new, reset, start_child
from child import cancel_external, signal_external
from golden import command, complete_workflow, fail_workflow, payload, schedule_activity, start_timer
from rules import INLINE, update

WALKS = 30
STEPS = 45
NAMES = ("wf", "wf", "wf", "left", "right")


class Walk:
    """Acts as client, operator and worker of three workflows on one task queue."""

    def __init__(self, s, seed):
        self.s, self.random = s, random.Random(seed)
        self.task, self.activities, self.accepted, self.runs = None, [], [], []
        self.count = 0

    def pick(self, *choices):
        return self.random.choice(choices)

    def new_id(self):
        self.count += 1
        return f"n{self.count}"

    def run_options(self):
        return self.pick(
            {},
            {"retry_policy": {"maximum_attempts": 3}},
            {"workflow_run_timeout": "25s", "retry_policy": {"maximum_attempts": 2}},
            {"cron_schedule": "@every 5s", "workflow_execution_timeout": "60s"},
            {"workflow_task_timeout": "4s", "priority": {"priority_key": 2, "fairness_key": "tenant"}},
            {"memo": {"fields": {"m": payload("é")}}, "workflow_execution_timeout": "40s"},
        )

    def activity_options(self):
        return self.pick(
            {"start_to_close_timeout": "60s"},
            {"start_to_close_timeout": "3s", "retry_policy": {"maximum_attempts": 2}},
            {"schedule_to_close_timeout": "12s", "heartbeat_timeout": "3s"},
            {"start_to_close_timeout": "60s", "schedule_to_start_timeout": "5s", "priority": {"fairness_key": "a"}},
        )

    def commands(self, task):
        s, events = self.s, task.history.events
        attribute = {"indexed_fields": {"CustomIntField": payload(self.pick(1, 2, None))}}
        child = {"task_queue": {"name": s.id("q")}, "parent_close_policy": self.pick(1, 2, 3), **self.run_options()}
        possible = [
            schedule_activity(s, self.new_id(), **self.activity_options()),
            schedule_activity(s, self.new_id(), request_eager_execution=True, **self.activity_options()),
            start_timer(self.new_id(), self.pick("1s", "4s", "600s")),
            start_child(s, self.pick("left", "right"), workflow_id_reuse_policy=self.pick(1, 1, 2, 3), **child),
            self.pick(signal_external, signal_external, cancel_external)(s, self.pick(*NAMES)),
            command("UPSERT_WORKFLOW_SEARCH_ATTRIBUTES", {"search_attributes": attribute}),
        ]
        for event in events[-12:]:
            if event.HasField("activity_task_scheduled_event_attributes"):
                possible.append(command("REQUEST_CANCEL_ACTIVITY_TASK", {"scheduled_event_id": event.event_id}))
            if timer := event.timer_started_event_attributes.timer_id:
                possible.append(command("CANCEL_TIMER", {"timer_id": timer}))
        chosen = self.random.sample(possible, self.pick(0, 1, 2, 2, 3))
        if self.random.random() < 0.2:
            chosen.append(self.pick(complete_workflow(), fail_workflow(), cancel_workflow(), continue_as_new()))
        return chosen

    def messages(self, task):
        run = task.workflow_execution.run_id
        done = [update_id for owner, update_id in self.accepted if owner == run]
        self.accepted = [accepted for accepted in self.accepted if accepted[0] != run]
        messages = [golden.complete_update(update_id, failed=self.pick("", "no")) for update_id in done]
        for request in task.messages:
            if self.random.random() < 0.6:
                messages.append(golden.accept_update(request))
                self.accepted.append((run, request.protocol_instance_id))
            elif self.random.random() < 0.7:
                messages.append(golden.reject_update(request))
        return messages

    def workflow_task(self):
        task, self.task = self.task, None
        if task is None:
            polled = self.s.poll(timeout=2.5)
            if polled.ok and polled.task_token:
                self.task = polled
                self.runs.append(polled.workflow_execution)
            else:
                self.start()
        elif self.random.random() < 0.1:
            self.s.fail_task(task)
        else:
            more = self.pick({}, {}, {"return_new_workflow_task": True}, INLINE)
            answered = self.s.answer(task, *self.messages(task), then=self.commands(task), **more)
            if answered.ok:
                self.activities += answered.activity_tasks
                self.task = answered.workflow_task if answered.workflow_task.task_token else None

    def activity_task(self):
        s = self.s
        if not self.activities:
            polled = s.poll_activity(timeout=2.5)
            self.activities += [polled] if polled.ok and polled.task_token else []
        elif self.random.random() < 0.3:
            s.heartbeat(self.activities[0], self.count)
        else:
            self.pick(s.complete_activity, s.fail_activity, s.cancel_activity)(self.activities.pop(0))

    def start(self):
        more = {"workflow_id_conflict_policy": self.pick(2, 2, 3), "signal_name": "start", **self.run_options()}
        workflow = {"workflow_id": self.s.id("wf"), "workflow_type": {"name": "Walk"}}
        self.s.rpc("SignalWithStartWorkflowExecution", {**workflow, "task_queue": {"name": self.s.id("q")}, **more})

    def message(self):
        name = self.pick(*NAMES)
        if self.random.random() < 0.5:
            self.s.signal(name, "hello", self.count)
        else:
            update(self.s, self.new_id(), name)

    def reset(self):
        if self.runs:
            run = self.pick(*self.runs)
            name = run.workflow_id.removeprefix(self.s.id(""))
            events = self.s.history(name, run.run_id)
            points = [
                event.event_id + 1 for event in events if event.HasField("workflow_task_started_event_attributes")
            ]
            reset(
                self.s, self.pick(2, *points), name, run.run_id, reset_reapply_exclude_types=self.pick([], [], [1], [2])
            )

    def control_activities(self):
        options = {"activity_options": self.activity_options(), "update_mask": "startToCloseTimeout,heartbeatTimeout"}
        method, more = self.pick(
            ("PauseActivity", {}),
            ("UnpauseActivity", {"reset_attempts": self.pick(True, False), "jitter": "2s"}),
            ("ResetActivity", {"keep_paused": self.pick(True, False), "restore_original_options": True}),
            ("UpdateActivityOptions", options),
        )
        self.s.rpc(method, {"execution": self.s.execution(), "type": "Act", **more})

    def control_workflow(self):
        s, name = self.s, self.pick(*NAMES)
        choice = self.pick("pause", "pause", "cancel", "terminate", "delete")
        if choice == "pause":
            s.rpc("PauseWorkflowExecution", {"workflow_id": s.id(name), "reason": "wait"})
            self.pick(self.message, self.workflow_task, self.activity_task, self.reset)()
            s.rpc("UnpauseWorkflowExecution", {"workflow_id": s.id(name)})
        elif choice == "delete":
            s.rpc("DeleteWorkflowExecution", {"workflow_execution": s.execution(name)})
        else:
            getattr(s, choice)(name)


def walk(s, seed):
    actor = Walk(s, seed)
    actions = [actor.workflow_task, actor.activity_task, actor.message]
    actions += [actor.reset, actor.control_activities, actor.control_workflow]
    actor.start()
    for action in actor.random.choices(actions, weights=[10, 3, 3, 1, 1.5, 1], k=STEPS):
        action()


for number in range(WALKS):
    name = f"random_calls.walk_{number:02}"
    golden.SCENARIOS[name] = golden.Scenario(name, functools.partial(walk, seed=number), (), 0, ())
