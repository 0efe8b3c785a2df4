package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"time"

	"github.com/google/uuid"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

func Charge(item string) error {
	fmt.Println("Charged for", item)
	return nil
}

func Ship(item string) error {
	fmt.Println("Shipped", item)
	return nil
}

func Order(ctx workflow.Context, item string) (string, error) {
	ctx = workflow.WithStartToCloseTimeout(ctx, 5*time.Second)
	if err := workflow.ExecuteActivity(ctx, Charge, item).Get(ctx, nil); err != nil {
		return "", err
	}
	if err := workflow.Sleep(ctx, 10*time.Second); err != nil {
		return "", err
	}
	if err := workflow.ExecuteActivity(ctx, Ship, item).Get(ctx, nil); err != nil {
		return "", err
	}
	return "Order complete", nil
}

func main() {
	slog.SetLogLoggerLevel(slog.LevelWarn)
	c, err := client.Dial(client.Options{HostPort: "localhost:7233", Logger: slog.Default()})
	check(err)
	defer c.Close()

	w := worker.New(c, "orders-go", worker.Options{})
	w.RegisterWorkflow(Order)
	w.RegisterActivity(Charge)
	w.RegisterActivity(Ship)
	check(w.Start())
	defer w.Stop()

	options := client.StartWorkflowOptions{ID: "order-" + uuid.NewString(), TaskQueue: "orders-go"}
	order, err := c.ExecuteWorkflow(context.Background(), options, Order, "a kettle")
	check(err)
	var result string
	check(order.Get(context.Background(), &result))
	fmt.Println(result)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
