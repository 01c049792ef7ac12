package server

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// volumeConditions returns n conditions, whose messages repeat after the given number.
func volumeConditions(n, messages int) (all []cairn.Condition) {
	for i := range n {
		name := fmt.Sprintf("v%04d", i)
		all = append(all, cairn.Condition{
			Resource: cairn.Ref{Kind: cairn.KindVolume, ID: name, Name: name}, Project: "web",
			Health: cairn.HealthAtRisk, Reason: cairn.ReasonStandbyDown, Message: fmt.Sprint("m", i%messages),
		})
	}
	return all
}

func TestConditionsAreGroupedByCause(t *testing.T) {
	pool := cairn.Condition{Resource: cairn.Ref{Kind: cairn.KindPool, Name: "p"}, Health: cairn.HealthDegraded, Message: "full"}
	worse := volumeConditions(301, 1)
	worse[300].Health = cairn.HealthUnavailable
	for name, test := range map[string]struct {
		all  []cairn.Condition
		want []string
	}{
		"three stay single":      {volumeConditions(3, 1), []string{"1 m0", "1 m0", "1 m0"}},
		"beyond the limit":       {append(volumeConditions(300, 1), pool), []string{"1 full", "300 m0"}},
		"two messages":           {volumeConditions(300, 2), []string{"150 m0", "150 m1"}},
		"all messages differ":    {volumeConditions(300, 300), []string{"300 m0 varied"}},
		"rare messages":          {volumeConditions(7, 2), []string{"4 m0", "1 m1", "1 m1", "1 m1"}},
		"several rare messages":  {volumeConditions(10, 3), []string{"4 m0", "6 m1 varied"}},
		"many frequent messages": {volumeConditions(60, 6), []string{"10 m0", "10 m1", "10 m2", "10 m3", "20 m4 varied"}},
		"a worse one is visible": {worse, []string{"1 m0", "300 m0"}},
		"pools are not grouped":  {slices.Repeat([]cairn.Condition{pool}, 4), slices.Repeat([]string{"1 full"}, 4)},
	} {
		t.Run(name, func(t *testing.T) {
			response := &pb.GetHealthResponse{}
			if err := listConditions(response, test.all, &pb.GetHealthRequest{}); err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, c := range response.GetCauses() {
				text := fmt.Sprint(c.GetCount(), " ", c.GetFirst().GetMessage())
				if c.GetVaried() {
					text += " varied"
				}
				got = append(got, text)
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestCauseCountsEachResourceOnce(t *testing.T) {
	for volumes, want := range map[int]int64{2: 1, 4: 4} {
		all := volumeConditions(2*volumes, 2*volumes)
		for i := range volumes { // Each has two failed mirrors.
			all[2*i+1].Resource = all[2*i].Resource
		}
		causes, _ := causesPB(all)
		if got := causes[0]; got.GetResources() != want || len(slices.Compact(got.GetExamples())) != int(want) {
			t.Errorf("%d volumes: the first cause is %v, want %d resources", volumes, got, want)
		}
	}
}

func TestPagesListAllConditions(t *testing.T) {
	all, seen := volumeConditions(2500, 1), make(map[string]int)
	for req, pages := (&pb.GetHealthRequest{PageSize: 5000}), 1; ; pages++ {
		response := &pb.GetHealthResponse{}
		if err := listConditions(response, all, req); err != nil || pages > 3 {
			t.Fatalf("page %d: %v", pages, err)
		}
		for _, c := range response.GetConditions() {
			seen[c.GetId()]++
		}
		if req.PageToken = response.GetNextPageToken(); req.GetPageToken() == "" {
			break
		}
		all = all[1:] // A condition that ends must not shift the pages.
	}
	if len(seen) != 2500 {
		t.Errorf("%d of 2500 conditions are listed", len(seen))
	}
	for _, req := range []*pb.GetHealthRequest{{PageSize: -1}, {PageToken: "YQ"}, {PageSize: 1, PageToken: "?"}} {
		if err := listConditions(&pb.GetHealthResponse{}, all, req); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%v: got %v, want ErrInvalid", req, err)
		}
	}
}
