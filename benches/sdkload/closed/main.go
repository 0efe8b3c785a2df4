// Closed starts many workflows that time out at once, for scripts/bench-archive.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/sdk/client"
)

func main() {
	address := flag.String("address", "127.0.0.1:7233", "server")
	count := flag.Int64("count", 1, "workflows, with the ids order-1 and so on")
	flag.Parse()
	c, err := client.Dial(client.Options{HostPort: *address})
	if err != nil {
		log.Fatal(err)
	}
	var last atomic.Int64
	var starters sync.WaitGroup
	for range 256 {
		starters.Add(1)
		go func() {
			defer starters.Done()
			for number := last.Add(1); number <= *count; number = last.Add(1) {
				options := client.StartWorkflowOptions{ID: fmt.Sprint("order-", number), TaskQueue: "orders", WorkflowRunTimeout: time.Second}
				if _, err := c.ExecuteWorkflow(context.Background(), options, "Order", rand.Text()); err != nil {
					log.Fatal(err)
				}
			}
		}()
	}
	starters.Wait()
}
