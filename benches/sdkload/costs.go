package main

import (
	"bufio"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// counters are the metrics of Everstep that are reported, each with its name in the report.
var counters = map[string]string{
	"everstep_raft_commit_seconds_count":            "entries",
	"everstep_raft_log_sync_seconds_count":          "fsyncs",
	"everstep_raft_apply_seconds_count":             "applies",
	"everstep_router_forwards":                      "forwards",
	`everstep_peer_requests_total{kind="entries"}`:  "appends",
	`everstep_peer_requests_total{kind="commit"}`:   "commits",
	`everstep_peer_requests_total{kind="control"}`:  "heartbeats",
	`everstep_peer_requests_total{kind="read"}`:     "reads",
	`everstep_peer_requests_total{kind="matching"}`: "matching",
}

// costs returns what has been spent so far by these processes, and according to the metrics at these addresses.
func costs(pids, metrics []string) map[string]float64 {
	pids = withChildren(pids)
	spent := map[string]float64{
		"server_cpu_ms": cpuMillis(pids), "sdk_cpu_ms": cpuMillis([]string{"self"}), "wakeups": wakeups(pids), "segments": segments(),
	}
	scheme := "http://"
	if *useTLS {
		scheme = "https://"
	}
	for _, address := range metrics {
		response, err := http.Get(scheme + address + "/metrics")
		if err != nil {
			log.Fatal(err)
		}
		for lines := bufio.NewScanner(response.Body); lines.Scan(); {
			if name, value, _ := strings.Cut(lines.Text(), " "); counters[name] != "" {
				spent[counters[name]] += number(value)
			}
		}
		_ = response.Body.Close()
	}
	return spent
}

// withChildren adds the processes that these have started, as PostgreSQL does for each connection.
func withChildren(pids []string) []string {
	all := slices.Clone(pids)
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		if pid := filepath.Base(process); !slices.Contains(all, pid) {
			if fields := stat(pid); len(fields) > 1 && slices.Contains(pids, fields[1]) {
				all = append(all, pid)
			}
		}
	}
	return all
}

// stat returns the fields that follow the name in a process's stat file, or none if it has ended.
func stat(pid string) []string {
	line := read("/proc/" + pid + "/stat")
	return strings.Fields(line[strings.LastIndexByte(line, ')')+1:])
}

// cpuMillis sums the CPU time of processes and of the children that they have waited for.
func cpuMillis(pids []string) (total float64) {
	for _, pid := range pids {
		if fields := stat(pid); len(fields) > 15 {
			for _, ticks := range fields[11:15] {
				total += number(ticks) * 10
			}
		}
	}
	return total
}

// wakeups sums the voluntary context switches of the threads that are running.
func wakeups(pids []string) (total float64) {
	for _, pid := range pids {
		threads, _ := filepath.Glob("/proc/" + pid + "/task/*/status")
		for _, thread := range threads {
			if _, rest, found := strings.Cut(read(thread), "\nvoluntary_ctxt_switches:"); found {
				total += number(strings.Fields(rest)[0])
			}
		}
	}
	return total
}

// segments returns the number of TCP segments that this machine has sent.
func segments() float64 {
	parts := strings.Split(read("/proc/net/snmp"), "Tcp:")
	if len(parts) != 3 {
		return 0
	}
	return number(strings.Fields(parts[2])[slices.Index(strings.Fields(parts[1]), "OutSegs")])
}

func read(path string) string {
	content, _ := os.ReadFile(path)
	return string(content)
}

func number(text string) float64 {
	value, err := strconv.ParseFloat(text, 64)
	if err != nil {
		log.Fatal(err)
	}
	return value
}
