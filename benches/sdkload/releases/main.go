// Releases rolls out many versions of one worker deployment, and compares what the last ones cost with the tenth.
// It reads the server's CPU time from /proc, so it runs on the server's machine.
package main

import (
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"log"
	"os"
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

func main() {
	address := flag.String("address", "127.0.0.1:7233", "the server's address")
	pid := flag.Int("pid", 0, "the server's process id")
	count := flag.Int("releases", 7300, "the number of releases, at least 25")
	flag.Parse()
	if *count < 25 || *pid == 0 {
		log.Fatal("this needs -pid, and at least 25 releases")
	}
	connection, err := grpc.NewClient(*address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	client := service.NewWorkflowServiceClient(connection)

	// run rolls out the releases from first to last, and returns the mean milliseconds of one.
	run := func(first, last int) (cpu, wall float64) {
		cpuBefore, begun, releases := cpuMilliseconds(*pid), time.Now(), float64(last-first+1)
		for number := first; number <= last; number++ {
			release(client, number)
		}
		cpu, wall = (cpuMilliseconds(*pid)-cpuBefore)/releases, 1000*time.Since(begun).Seconds()/releases
		fmt.Printf("releases %d to %d: %.1f ms of the server's CPU and %.1f ms of wall time each\n", first, last, cpu, wall)
		return cpu, wall
	}
	run(1, 5)
	earlyCPU, earlyWall := run(6, 15)
	for first := 16; first <= *count-10; first += 500 {
		run(first, min(first+499, *count-10))
	}
	lateCPU, lateWall := run(*count-9, *count)
	fmt.Printf("the last ten against 6 to 15: %.2f times the CPU, %.2f times the wall time\n", lateCPU/earlyCPU, lateWall/earlyWall)
}
