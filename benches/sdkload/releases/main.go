// Releases rolls out many versions of one worker deployment, and compares what the last ones cost with the tenth.
// The tenth are those of new servers, in turn with the last, so that a change in the machine's speed affects both.
// It reads the server's CPU time from /proc, so it runs on the server's machine.
package main

import (
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.temporal.io/api/deployment/v1"
	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/taskqueue/v1"
	service "go.temporal.io/api/workflowservice/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

const (
	namespace = "default"
	name      = "shop"
	queues    = 50
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// release polls all queues with a new build id, makes it current once they are registered, and ends the polls.
func release(client service.WorkflowServiceClient, number int) {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, stop := context.WithTimeout(context.Background(), time.Minute)
	defer stop()
	keepPolling := func(poll func() (any, error)) {
		polls.Go(func() {
			for ctx.Err() == nil {
				if _, err := poll(); err != nil && ctx.Err() == nil {
					log.Fatalf("release %d: %v", number, err)
				}
			}
		})
	}
	build := fmt.Sprintf("%x", sha256.Sum256([]byte(strconv.Itoa(number))))
	options := &deployment.WorkerDeploymentOptions{
		DeploymentName: name, BuildId: build, WorkerVersioningMode: enums.WORKER_VERSIONING_MODE_VERSIONED,
	}
	for index := range queues {
		queue := &taskqueue.TaskQueue{Name: fmt.Sprint("queue-", index), Kind: enums.TASK_QUEUE_KIND_NORMAL}
		keepPolling(func() (any, error) {
			return client.PollWorkflowTaskQueue(ctx, &service.PollWorkflowTaskQueueRequest{
				Namespace: namespace, TaskQueue: queue, Identity: build, DeploymentOptions: options,
			})
		})
		keepPolling(func() (any, error) {
			return client.PollActivityTaskQueue(ctx, &service.PollActivityTaskQueueRequest{
				Namespace: namespace, TaskQueue: queue, Identity: build, DeploymentOptions: options,
			})
		})
	}
	for registered := 0; registered < 2*queues; {
		time.Sleep(10 * time.Millisecond)
		described, err := client.DescribeWorkerDeploymentVersion(ctx, &service.DescribeWorkerDeploymentVersionRequest{
			Namespace: namespace, DeploymentVersion: &deployment.WorkerDeploymentVersion{DeploymentName: name, BuildId: build},
		})
		if status.Code(err) != codes.NotFound {
			check(err)
		}
		registered = len(described.GetVersionTaskQueues())
	}
	_, err := client.SetWorkerDeploymentCurrentVersion(ctx, &service.SetWorkerDeploymentCurrentVersionRequest{
		Namespace: namespace, DeploymentName: name, BuildId: build, Identity: "pipeline",
	})
	check(err)
}

// cpuMilliseconds returns the user and system time of a process, which Linux counts in hundredths of a second.
func cpuMilliseconds(pid int) float64 {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	check(err)
	fields := strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))
	var user, system float64
	_, err = fmt.Sscan(fields[11]+" "+fields[12], &user, &system)
	check(err)
	return 10 * (user + system)
}

type server struct {
	client   service.WorkflowServiceClient
	pid      int
	releases int
}

// connect takes PID@ADDRESS.
func connect(argument string) *server {
	number, address, _ := strings.Cut(argument, "@")
	pid, err := strconv.Atoi(number)
	check(err)
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	return &server{client: service.NewWorkflowServiceClient(connection), pid: pid}
}

// rollOut rolls out further releases, and returns the mean milliseconds of one.
func (s *server) rollOut(count int) (cpu, wall float64) {
	cpuBefore, begun := cpuMilliseconds(s.pid), time.Now()
	for range count {
		s.releases++
		release(s.client, s.releases)
	}
	cpu, wall = (cpuMilliseconds(s.pid)-cpuBefore)/float64(count), 1000*time.Since(begun).Seconds()/float64(count)
	fmt.Printf("releases %d to %d: %.1f ms of the server's CPU and %.1f ms of wall time each\n",
		s.releases-count+1, s.releases, cpu, wall)
	return cpu, wall
}

func summary(ratios []float64) string {
	slices.Sort(ratios)
	return fmt.Sprintf("%.2f (%.2f to %.2f)", ratios[len(ratios)/2], ratios[0], ratios[len(ratios)-1])
}

func main() {
	count := flag.Int("releases", 7300, "the number of releases before the comparison")
	flag.Parse()
	if flag.NArg() < 2 {
		log.Fatal("this needs PID@ADDRESS of the server that gets all releases, and of a new server for each round")
	}
	aged := connect(flag.Arg(0))
	for aged.releases < *count {
		aged.rollOut(min(500, *count-aged.releases))
	}
	var cpu, wall []float64
	for _, argument := range flag.Args()[1:] {
		young := connect(argument)
		young.rollOut(5)
		earlyCPU, earlyWall := young.rollOut(10)
		lateCPU, lateWall := aged.rollOut(10)
		cpu, wall = append(cpu, lateCPU/earlyCPU), append(wall, lateWall/earlyWall)
	}
	fmt.Printf("the last against 6 to 15, median of %d rounds: %s times the CPU, %s times the wall time\n",
		len(cpu), summary(cpu), summary(wall))
}
