// Limits starts and runs jobs with fairness keys, with the Go SDK at its default settings, for scripts/bench-limits.
// It ends with an error if two jobs of one key overlap.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/client"
	sdklog "go.temporal.io/sdk/log"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
	"google.golang.org/grpc"
)

var (
	addresses = flag.String("address", "127.0.0.1:7233", "servers, separated by commas")
	queue     = flag.String("queue", "jobs", "task queue")
	kind      = flag.String("type", "Job", "Job or LockedJob")
	keys      = flag.Int("keys", 1, "fairness keys")
	starts    = flag.Int("start", 0, "jobs to start")
	finishes  = flag.Int("finish", 0, "jobs to run before the workers stop")
	probes    = flag.Int("probes", 0, "instead, time so many plain starts and hand-overs of a place")

	connections []client.Client
	busy        sync.Map
	finished    = make(chan bool, 1<<20)
	// When the code of a probe has begun, and when the server has acknowledged a workflow task.
	begun, acknowledged = make(chan time.Time, 4), make(chan time.Time, 4)
	proceed             = make(chan bool)
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func call(ctx workflow.Context, definition any, key string) error {
	return workflow.ExecuteActivity(workflow.WithStartToCloseTimeout(ctx, time.Minute), definition, key).Get(ctx, nil)
}

func Work(key string) error {
	if _, overlaps := busy.Swap(key, true); overlaps {
		log.Fatalf("two jobs of the key %s overlap", key)
	}
	time.Sleep(time.Millisecond)
	busy.Delete(key)
	finished <- true
	return nil
}

func Job(ctx workflow.Context, key string) error { return call(ctx, Work, key) }

// LockedJob does without a limit: it asks its key's Mutex workflow for the lock, and gives it back.
func LockedJob(ctx workflow.Context, key string) error {
	check(call(ctx, AskForLock, key))
	workflow.GetSignalChannel(ctx, "granted").Receive(ctx, nil)
	check(Job(ctx, key))
	return workflow.SignalExternalWorkflow(ctx, *queue+key, "", "released", nil).Get(ctx, nil)
}

func AskForLock(ctx context.Context, key string) error {
	asker, options := activity.GetInfo(ctx).WorkflowExecution.ID, client.StartWorkflowOptions{TaskQueue: *queue}
	_, err := activity.GetClient(ctx).SignalWithStartWorkflow(ctx, *queue+key, "asked", asker, options, Mutex)
	return err
}

func Mutex(ctx workflow.Context) error {
	var asker string
	for workflow.GetSignalChannel(ctx, "asked").ReceiveAsync(&asker) {
		workflow.SignalExternalWorkflow(ctx, asker, "", "granted", nil)
		workflow.GetSignalChannel(ctx, "released").Receive(ctx, nil)
	}
	return nil
}

// Probe has one workflow task, which ends when the benchmark says so.
func Probe(workflow.Context, string) error {
	begun <- time.Now()
	<-proceed
	return nil
}

func start(number int, queue, kind, key string) {
	options := client.StartWorkflowOptions{ID: rand.Text(), TaskQueue: queue, Priority: temporal.Priority{FairnessKey: key}}
	_, err := connections[number%len(connections)].ExecuteWorkflow(context.Background(), options, kind, key)
	check(err)
}

func work(queue string) {
	for _, c := range connections {
		w := worker.New(c, queue, worker.Options{Identity: rand.Text()})
		for _, definition := range []any{Job, LockedJob, Mutex, Probe} {
			w.RegisterWorkflow(definition)
		}
		w.RegisterActivity(Work)
		w.RegisterActivity(AskForLock)
		check(w.Start())
	}
}

// probe prints the median times until a workflow's code begins: from a start's request, and from the end of its predecessor.
func probe() {
	work(*queue)
	work(*queue + "-plain")
	all := map[string][]float64{}
	add := func(name string, from, to time.Time) { all[name] = append(all[name], to.Sub(from).Seconds()*1000) }
	timedStart := func(name string, number int, queue string) {
		time.Sleep(20 * time.Millisecond)
		sent := time.Now()
		start(number, queue, "Probe", fmt.Sprint(number))
		add(name, sent, <-begun)
	}
	end := func() time.Time { proceed <- true; return <-acknowledged }
	for number := range *probes {
		timedStart("plain start", number, *queue+"-plain")
		end()
		timedStart("start with a free key", number, *queue)
		start(number, *queue, "Probe", fmt.Sprint(number))
		time.Sleep(20 * time.Millisecond)
		returned := time.Now()
		closed := end()
		next := <-begun
		add("from the predecessor's acknowledged end", closed, next)
		add("from the predecessor's last line of code", returned, next)
		end()
	}
	medians := map[string]float64{}
	for name, millis := range all {
		medians[name] = slices.Sorted(slices.Values(millis))[len(millis)/2]
	}
	check(json.NewEncoder(os.Stdout).Encode(medians))
}

func noteAcknowledgement(ctx context.Context, method string, request, reply any, c *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	err := invoke(ctx, method, request, reply, c, options...)
	if *probes > 0 && strings.HasSuffix(method, "/RespondWorkflowTaskCompleted") {
		acknowledged <- time.Now()
	}
	return err
}

func main() {
	flag.Parse()
	for _, address := range strings.Split(*addresses, ",") {
		options := client.Options{HostPort: address, Logger: sdklog.NewStructuredLogger(slog.New(slog.NewTextHandler(io.Discard, nil)))}
		options.ConnectionOptions.DialOptions = []grpc.DialOption{grpc.WithChainUnaryInterceptor(noteAcknowledgement)}
		c, err := client.Dial(options)
		check(err)
		connections = append(connections, c)
	}
	if *probes > 0 {
		probe()
		return
	}
	if *finishes > 0 {
		work(*queue)
	}
	var clients sync.WaitGroup
	var next atomic.Int64
	for range 200 {
		clients.Go(func() {
			for number := int(next.Add(1)); number <= *starts; number = int(next.Add(1)) {
				start(number, *queue, *kind, fmt.Sprint(number%*keys))
			}
		})
	}
	clients.Wait()
	for range *finishes {
		select {
		case <-finished:
		case <-time.After(time.Minute):
			log.Fatal("no job has run for a minute")
		}
	}
}
