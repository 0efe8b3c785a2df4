package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/workflow"
	"golang.org/x/sync/errgroup"
)

func Echo(_ context.Context, text string) (string, error) { return text, nil }

func withTimeout(ctx workflow.Context) workflow.Context {
	return workflow.WithActivityOptions(ctx, workflow.ActivityOptions{StartToCloseTimeout: time.Minute})
}

// Steps runs activities one after the other.
func Steps(ctx workflow.Context, count int, text string) (string, error) {
	for range count {
		if err := workflow.ExecuteActivity(withTimeout(ctx), Echo, text).Get(ctx, &text); err != nil {
			return "", err
		}
	}
	return text, nil
}

// services are the task queues of specialised workers. Their activities cannot start eagerly.
var services = []string{"-payment", "-inventory", "-shipping", "-email"}

// Services runs one activity on each service's task queue.
func Services(ctx workflow.Context, count int, text string) (string, error) {
	for _, service := range services[:count] {
		there := workflow.WithTaskQueue(withTimeout(ctx), workflow.GetInfo(ctx).TaskQueueName+service)
		if err := workflow.ExecuteActivity(there, Echo, text).Get(ctx, &text); err != nil {
			return "", err
		}
	}
	return text, nil
}

// FanOut runs activities at the same time.
func FanOut(ctx workflow.Context, count int, text string) (string, error) {
	futures := make([]workflow.Future, count)
	for i := range futures {
		futures[i] = workflow.ExecuteActivity(withTimeout(ctx), Echo, text)
	}
	return all(ctx, futures)
}

// Children runs child workflows of one activity at the same time.
func Children(ctx workflow.Context, count int, text string) (string, error) {
	futures := make([]workflow.Future, count)
	for i := range futures {
		futures[i] = workflow.ExecuteChildWorkflow(ctx, Steps, 1, text)
	}
	return all(ctx, futures)
}

func all(ctx workflow.Context, futures []workflow.Future) (last string, err error) {
	for _, future := range futures {
		if err := future.Get(ctx, &last); err != nil {
			return "", err
		}
	}
	return last, nil
}

// Entity answers updates until it has had `count` of them.
func Entity(ctx workflow.Context, count int, text string) (string, error) {
	err := workflow.SetUpdateHandler(ctx, "put", func(_ workflow.Context, value string) (string, error) {
		count--
		return value, nil
	})
	if err != nil {
		return "", err
	}
	return text, workflow.Await(ctx, func() bool { return count <= 0 && workflow.AllHandlersFinished(ctx) })
}

// Flaky fails until the attempt has this number.
func Flaky(ctx context.Context, attempt int32, text string) (string, error) {
	if activity.GetInfo(ctx).Attempt < attempt {
		return "", errors.New("not yet")
	}
	return text, nil
}

// Retries runs an activity that is retried `count` times.
func Retries(ctx workflow.Context, count int, text string) (string, error) {
	ctx = workflow.WithRetryPolicy(withTimeout(ctx), temporal.RetryPolicy{InitialInterval: 10 * time.Millisecond})
	err := workflow.ExecuteActivity(ctx, Flaky, count+1, text).Get(ctx, &text)
	return text, err
}

// Continued continues as new `count` times.
func Continued(ctx workflow.Context, count int, text string) (string, error) {
	if count > 0 {
		return "", workflow.NewContinueAsNewError(ctx, Continued, count-1, text)
	}
	return text, nil
}

// Timers sleeps `count` times.
func Timers(ctx workflow.Context, count int, text string) (string, error) {
	for range count {
		if err := workflow.Sleep(ctx, 10*time.Millisecond); err != nil {
			return "", err
		}
	}
	return text, nil
}

// Mailbox waits for `count` signals, and answers queries meanwhile.
func Mailbox(ctx workflow.Context, count int, text string) (string, error) {
	if err := workflow.SetQueryHandler(ctx, "left", func() (int, error) { return count, nil }); err != nil {
		return "", err
	}
	for ; count > 0; count-- {
		workflow.GetSignalChannel(ctx, "put").Receive(ctx, nil)
	}
	return text, nil
}

// Messages sends `count` signals to a child, one after the other.
func Messages(ctx workflow.Context, count int, text string) (string, error) {
	child := workflow.ExecuteChildWorkflow(ctx, Mailbox, count, text)
	for range count {
		if err := child.SignalChildWorkflow(ctx, "put", text).Get(ctx, nil); err != nil {
			return "", err
		}
	}
	return all(ctx, []workflow.Future{child})
}

var workflows = []any{Steps, Services, FanOut, Children, Entity, Retries, Continued, Timers, Mailbox, Messages, Stored}

// senders is the number of signals that are on their way to a Mailbox at a time.
const senders = 8

type shape struct {
	workflow       string
	count, payload int
}

var shapes = map[string]shape{
	"hello":     {"Steps", 1, 16},
	"order":     {"Steps", 5, 1024},
	"services":  {"Services", 4, 1024},
	"agent":     {"Steps", 10, 64 << 10},
	"fanout":    {"FanOut", 100, 64},
	"children":  {"Children", 10, 64},
	"updates":   {"Entity", 20, 64},
	"retries":   {"Retries", 3, 64},
	"continued": {"Continued", 3, 64},
	"timers":    {"Timers", 3, 64},
	"signals":   {"Mailbox", 1000, 64},
	"messages":  {"Messages", 10, 64},
	"megabyte":  {"Steps", 1, 1 << 20},
	"long":      {"Steps", 2000, 16},
}

func runOne(ctx context.Context, c client.Client, id, queue string, s shape) error {
	random := make([]byte, s.payload/2)
	_, _ = rand.Read(random)
	text := hex.EncodeToString(random) // compresses to about half, like ordinary JSON
	run, err := c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: id, TaskQueue: queue}, s.workflow, s.count, text)
	if err != nil {
		return err
	}
	for i := 0; s.workflow == "Entity" && i < s.count; i++ {
		options := client.UpdateWorkflowOptions{WorkflowID: run.GetID(), UpdateName: "put", Args: []any{text}, WaitForStage: client.WorkflowUpdateStageCompleted}
		if _, err := c.UpdateWorkflow(ctx, options); err != nil {
			return err
		}
	}
	if s.workflow == "Mailbox" {
		var sending errgroup.Group
		sending.SetLimit(senders)
		for range s.count {
			sending.Go(func() error { return c.SignalWorkflow(ctx, id, "", "put", text) })
		}
		if err := sending.Wait(); err != nil {
			return err
		}
	}
	var result string
	if err := run.Get(ctx, &result); err != nil {
		return err
	}
	if result != text {
		return fmt.Errorf("wrong result of %s", run.GetID())
	}
	return nil
}
