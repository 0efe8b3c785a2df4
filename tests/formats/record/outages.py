"""Steps of recordings in which much time passes: cron workflows, schedules, retention and deletion."""

import time
from pathlib import Path

from chain import answer, begin, start_child
from golden import b64, complete_workflow, fail_workflow
from schedule import create, make, structured
from standalone import batch, start_activity

from cluster import FLUSH_SECONDS

DAY = 86400
MOMENTS = [
    "2027-03-27T23:40:00Z",
    "2027-03-28T00:50:00Z",  # Berlin is about to skip an hour
    "2027-03-29T09:00:00Z",
    "2027-10-31T00:10:20Z",  # the first pass of Berlin's repeated hour
    "2027-10-31T01:10:20Z",  # its second pass
    "2027-11-07T05:20:00Z",  # the first pass in New York
    "2028-02-28T23:59:50Z",  # a leap day begins
]
CRONS = [
    *("* * * * *", "*/15 9-17 * * mon-fri", "0 12 1,15 * 3", "5/20 1-22/7 * JAN,Jun-AUG,nov *", "0 0 29 2 *"),
    *("0 0 */2 * mon", "0 0 */1 * mon", "0 0 13 * */3", "0 0 13 * 1,*", "0 0 ? * 5", "0 0 31 * ?", "0 0 *,5 * 2"),
    *("@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"),
    *("@every 90s", "@every 1h30m", "@every 1.5h", "@every 61500ms", "TZ=Asia/Tokyo @daily"),
    *("CRON_TZ=Europe/Berlin */5 * * * *", "CRON_TZ=Europe/Berlin 30 2 * * *", "CRON_TZ=Europe/Berlin 5,40 2,3 * * *"),
    *("TZ=America/New_York */10 1 * * *", "CRON_TZ=Australia/Lord_Howe 15 2 * * *", "TZ=Asia/Kathmandu 0 9 * * *"),
]
# Invalid in some formats or in all, or too frequent to run through every outage.
ODD_CRONS = [
    *("@every 500ms", "@every 0s", "@every 0", "@every -5m", "@every +5m", "@every 2000000us", "@every 3000000µs"),
    *("@every 4000000000ns", "@every 1", "@every 1d", "@every", "@every .5m", "@every 99999h", "@reboot"),
    *("5, * * * *", ",5 * * * *", ", * * * *", "CRON_TZ= 0 12 * * *", "TZ=Local 0 12 * * *", "TZ=Nowhere 0 0 * * *"),
    *("TZ=UTC", " 0  0 * * * ", "0 0 30 2 *", "60 * * * *", "0 0 0 * *", "0 0 * * 7", "5-1 * * * *", "*/0 * * * *"),
    *("+5 * * * *", "* * * *", "0 * * * * *", "*-5 * * * *", "0 0 * * sön"),
]
BERLIN = Path("/usr/share/zoneinfo/Europe/Berlin")
SPECS = {
    "interval": {"interval": [{"interval": "1800s", "phase": "60s"}]},
    "intervals": {"interval": [{"interval": "7200s"}, {"interval": "4200s"}], "jitter": "600s"},
    "every": {"cron_string": ["@every 45m/15m"]},
    "office": {"cron_string": ["30 9-17/2 * * MON-FRI # office"], "timezone_name": "America/New_York"},
    "skipped": {"cron_string": ["TZ=Europe/Berlin 5,30 2 * * *"]},
    "repeated": {"calendar": [{"hour": "1", "minute": "10,40"}], "timezone_name": "America/New_York"},
    "half-hour": {"calendar": [{"hour": "2", "minute": "15"}], "timezone_name": "Australia/Lord_Howe"},
    "zone-data": {"calendar": [{"hour": "2-3", "minute": "5"}], "timezone_data": b64(BERLIN.read_bytes())},
    "jitter": {"cron_string": ["@hourly", "@daily"], "jitter": "7200s"},
    "seconds": {"cron_string": ["15 0 0 29 2 * *", "0 0 1 * * 2028"]},
    "friday-13": {"calendar": [{"day_of_month": "13", "day_of_week": "fri"}]},
    "sunday": {"cron_string": ["0 0 * * 7", "@monthly"], "jitter": "1s"},
    "structured": {"structured_calendar": [structured(day_of_month=[{"start": 1, "end": 31, "step": 5}])]},
    "excluded": {
        "interval": [{"interval": "1200s"}],
        "exclude_calendar": [{"hour": "*", "minute": "0-29"}, {"hour": "*", "minute": "*", "day_of_week": "mon"}],
        "timezone_name": "Asia/Kathmandu",
    },
    "holiday": {
        "cron_string": ["@daily"],
        "exclude_structured_calendar": [structured(month=[{"start": 3, "end": 10}])],
    },
    "bounded": {"cron_string": ["@hourly"], "start_time": "2027-03-28T03:00:00Z", "end_time": "2027-03-28T06:00:00Z"},
    "never": {"calendar": [{"day_of_month": "30", "month": "feb"}]},
    "late": {"calendar": [{"year": "2099", "month": "12", "day_of_month": "31"}]},
}
OVERLAPS = ["SKIP", "BUFFER_ONE", "BUFFER_ALL", "CANCEL_OTHER", "TERMINATE_OTHER", "ALLOW_ALL"]


def start_cron_children(s):
    """Gives every expression to the core in a command, which the API does not validate."""
    for number, cron in enumerate(CRONS + ODD_CRONS):
        begin(s, f"parent-{number}")
        child = start_child(s, f"child-{number}", cron_schedule=cron, workflow_execution_timeout="7200s")
        answer(s, child, name=f"parent-{number}")


def start_cron_workflows(s, moment):
    """Each first event has the wait for the first run. Workers take only the workflows of the first moment."""
    for number, cron in enumerate(CRONS + (ODD_CRONS if moment == 0 else [])):
        queue = "q" if moment == 0 and cron in CRONS else "idle"
        s.start(f"cron-{moment}-{number}", queue=queue, cron_schedule=cron)


def create_schedules(s):
    def add(name, spec, overlap, window, queue="q", state=None, **policies):
        policies = {"overlap_policy": f"SCHEDULE_OVERLAP_POLICY_{overlap}", "catchup_window": window, **policies}
        action = {"workflow_id": name, "task_queue": {"name": s.id(queue)}}
        schedule = make(s, spec, policies=policies, state=state, **action)
        assert s.rpc("CreateSchedule", {"schedule_id": name, "schedule": schedule}).ok, name

    for name, spec in SPECS.items():
        add(name, spec, "ALLOW_ALL", "7200s")
        # No worker takes the first workflow, so the schedule's row lists all later times.
        backfilled = f"{name}-backfilled"
        add(backfilled, spec, "BUFFER_ALL", "60s", "idle", {"paused": True})
        days = [("2026-03-28T12:00:00Z", "2026-03-30T00:00:00Z"), ("2026-10-24T12:00:00Z", "2026-11-01T12:00:00Z")]
        requests = [{"start_time": start, "end_time": end} for start, end in days]
        s.rpc("PatchSchedule", {"schedule_id": backfilled, "patch": {"backfill_request": requests}})
    for overlap in OVERLAPS:
        add(overlap.lower(), SPECS["interval"], overlap, "6000s")
        add(f"{overlap.lower()}-idle", SPECS["every"], overlap, "6000s", "idle")
    add("overflows", {"cron_string": ["@hourly"]}, "BUFFER_ALL", "31536000s", "idle")
    add("skips-for-months", {"cron_string": ["@hourly"]}, "SKIP", "31536000s", "idle")
    add("limited", SPECS["interval"], "ALLOW_ALL", "7200s", state={"limited_actions": True, "remaining_actions": 3})
    add("pauses", SPECS["interval"], "BUFFER_ALL", "7200s", pause_on_failure=True)
    add("keeps-id", SPECS["interval"], "ALLOW_ALL", "7200s", keep_original_workflow_id=True)


def work(s):
    """Closes the workflows that are due. Every third one fails."""
    time.sleep(2 * FLUSH_SECONDS)
    for number in range(120):
        task = s.poll(timeout=3)
        if not task.ok or not task.task_token:
            return
        s.complete(task, fail_workflow() if number % 3 == 2 else complete_workflow(number))


def update_time_zones(cluster, s):
    """Loads a database in which New York has the rules of Chicago, and which has a new zone."""
    folder, zones = cluster.folder / "zones", {"America/New_York": "America/Chicago", "Asia/New": "Asia/Tokyo"}
    for name, source in zones.items():
        (folder / name).parent.mkdir(parents=True)
        (folder / name).write_bytes((BERLIN.parents[1] / source).read_bytes())
    (folder / "tzdata.zi").write_text("# version 2099a\n" + "".join(f"Z {name} 0 - UTC\n" for name in zones))
    cluster.operate("cluster", "time-zones", "--update", str(folder))
    for name in zones:
        assert s.start(name, queue="idle", cron_schedule=f"TZ={name} 0 9 * * *").ok


def delete_latest_run_first(cluster, s):
    """Deletes the earlier run of a standalone activity when nothing is left of the later one."""
    activity = {"activity_id": s.id("a1")}
    earlier = start_activity(s).run_id
    s.rpc("TerminateActivityExecution", activity)
    start_activity(s)
    s.rpc("DeleteActivityExecution", activity)
    pass_days(cluster, 0.01)
    assert s.rpc("DeleteActivityExecution", {**activity, "run_id": earlier}).ok


def change_retention(s, seconds):
    assert s.rpc("UpdateNamespace", {"config": {"workflow_execution_retention_ttl": f"{seconds}s"}}).ok
    time.sleep(3)


def pass_days(cluster, *days_ahead):
    for days in days_ahead:
        cluster.stop(1)
        cluster.set_clock_ahead(1, days * DAY)
        cluster.start(1)
        time.sleep(3)


def fill_namespace(s, data_format):
    """Leaves something open of every kind."""
    s.start()
    limit = {"rate_limit": {"requests_per_second": 5}}
    s.rpc("UpdateTaskQueueConfig", {"task_queue": "q", "task_queue_type": 2, "update_queue_rate_limit": limit})
    if data_format >= 2:
        create(s, make(s, SPECS["interval"]), initial_patch={"trigger_immediately": {}})
        start_activity(s)
        executions = [s.execution(f"wf{number}") for number in range(30)]
        batch(s, executions=executions, signal_operation={"signal": "slow"}, max_operations_per_second=1)
    time.sleep(FLUSH_SECONDS)


def delete_namespace(s):
    assert s.rpc("DeleteNamespace", {"namespace_delete_delay": "2s"}).ok
    time.sleep(8)
