package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/workflow"
	"golang.org/x/sync/errgroup"
)

// Stored is the type of the closed workflows that lists and counts find.
func Stored(workflow.Context) error { return nil }

const (
	ofStored = "WorkflowType = 'Stored'"
	// idleQueues is the number of task queues of the shape "idle".
	idleQueues = 1000
)

// calls are the shapes that start no workflow. Each gets the id of an open Mailbox.
var calls = map[string]func(ctx context.Context, c client.Client, id string) error{
	"describe": func(ctx context.Context, c client.Client, id string) error {
		_, err := c.DescribeWorkflowExecution(ctx, id, "")
		return err
	},
	"history": func(ctx context.Context, c client.Client, id string) error {
		events := c.GetWorkflowHistory(ctx, id, "", false, enums.HISTORY_EVENT_FILTER_TYPE_ALL_EVENT)
		for events.HasNext() {
			if _, err := events.Next(); err != nil {
				return err
			}
		}
		return nil
	},
	"query": func(ctx context.Context, c client.Client, id string) error {
		_, err := c.QueryWorkflow(ctx, id, "", "left")
		return err
	},
	"list": func(ctx context.Context, c client.Client, _ string) error {
		page, err := c.ListWorkflow(ctx, &workflowservice.ListWorkflowExecutionsRequest{Query: ofStored, PageSize: 100})
		if err == nil && len(page.Executions) == 0 {
			return fmt.Errorf("nothing is listed")
		}
		return err
	},
	"count": func(ctx context.Context, c client.Client, _ string) error {
		counted, err := c.CountWorkflow(ctx, &workflowservice.CountWorkflowExecutionsRequest{Query: ofStored + " GROUP BY ExecutionStatus"})
		if err == nil && counted.Count == 0 {
			return fmt.Errorf("nothing is counted")
		}
		return err
	},
	// With one in flight, the costs are those of a second.
	"idle": func(context.Context, client.Client, string) error {
		time.Sleep(time.Second)
		return nil
	},
}

// prepare creates what a call needs, and returns the id of its Mailbox. The server keeps the `stored` workflows for later runs.
func prepare(ctx context.Context, name string, connections []client.Client, queue string, stored int) (string, error) {
	c, id := connections[0], rand.Text()
	switch name {
	case "idle":
		for number := range idleQueues {
			work(connections[number%len(connections)], fmt.Sprintf("%s-idle-%d", queue, number), shape{}, 0)
		}
	case "list", "count":
		counted, err := c.CountWorkflow(ctx, &workflowservice.CountWorkflowExecutionsRequest{Query: ofStored})
		if err != nil {
			return "", err
		}
		var storing errgroup.Group
		storing.SetLimit(32)
		for range stored - int(counted.Count) {
			storing.Go(func() error {
				run, err := c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{TaskQueue: queue}, Stored)
				if err != nil {
					return err
				}
				return run.Get(ctx, nil)
			})
		}
		if err := storing.Wait(); err != nil {
			return "", err
		}
	}
	_, err := c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: id, TaskQueue: queue, WorkflowExecutionTimeout: time.Hour}, Mailbox, 1, "")
	return id, err
}
