package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// connectToCluster dials the cluster with the configuration file that `cairn user create --out`
// writes.
func connectToCluster() *client.Client {
	config, err := client.LoadConfig("client.toml")
	if err != nil {
		log.Fatal(err)
	}
	api, err := client.Dial(config)
	if err != nil {
		log.Fatal(err)
	}
	return api
}

// Create a share, and wait until it is available.
func Example() {
	api := connectToCluster()
	defer func() { _ = api.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	request := &pb.CreateShareRequest{Name: "docs", Size: 10 << 30}
	response, err := api.Shares().CreateShare(ctx, request)
	if err == nil {
		_, err = api.WaitFor(ctx, request, response, nil)
	}
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println("created", response.GetShare().GetId())
}

// The errors of a request and of its task wrap the same sentinels.
func ExampleClient_WaitFor() {
	api := connectToCluster()
	defer func() { _ = api.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	request := &pb.ResizeShareRequest{Share: "docs", Size: 1 << 30, Shrink: true}
	response, err := api.Shares().ResizeShare(ctx, request)
	if err == nil {
		_, err = api.WaitFor(ctx, request, response, nil)
	}
	switch {
	case errors.Is(err, cairn.ErrDataLoss):
		fmt.Println("the data does not fit")
	case errors.Is(err, cairn.ErrBusy):
		fmt.Println("another task is running")
	case err != nil:
		log.Print(err)
	}
}

// Follow a task that another process started.
func ExampleClient_WaitTask() {
	api := connectToCluster()
	defer func() { _ = api.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()

	task, err := api.WaitTask(ctx, &pb.Task{Id: "01990000-0000-7000-8000-000000000001"}, func(t *pb.Task) {
		fmt.Printf("%s: %d of %d bytes\n", t.GetStep(), t.GetReceived(), t.GetTotal())
	})
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println(task.GetState(), task.GetWarnings())
}

func ExampleTaskError() {
	var err error = &client.TaskError{Task: &pb.Task{
		Kind: "shrink", State: "failed", Fault: &pb.Fault{Code: "data_loss", Message: "5GiB are used"},
	}}
	fmt.Println(err)
	fmt.Println(errors.Is(err, cairn.ErrDataLoss))
	// Output:
	// shrink task: failed: 5GiB are used
	// true
}
