package proxmox

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// systemtest runs the plugin against servers. These tests cover what it cannot set up.

func TestParseRequestRejectsBadNames(t *testing.T) {
	for name, text := range map[string]string{
		"not JSON":                  `status`,
		"no prefix":                 `{}`,
		"dot in the prefix":         `{"prefix": "a.vm-1-b"}`,
		"foreign volume":            `{"prefix": "a", "disk": "db"}`,
		"path as a disk":            `{"prefix": "a", "disk": "vm-1-a/b"}`,
		"path as a snapshot":        `{"prefix": "a", "disk": "vm-1-a", "snapshot": "../b"}`,
		"unknown protocol":          `{"prefix": "a", "protocol": "nvme-tcp"}`,
		"protocol with two writers": `{"prefix": "a", "protocol": "iscsi"}`,
		"another guest's disk":      `{"prefix": "a", "guest": "1", "target": "vm-11-a"}`,
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := ParseRequest(text); !errors.Is(err, cairn.ErrInvalid) {
				t.Errorf("got %v, want %v", err, cairn.ErrInvalid)
			}
		})
	}
}

func TestSelectBlockers(t *testing.T) {
	snapshots := []*pb.Snapshot{
		{Id: "1", Name: "pve-a"}, {Id: "2", Name: "pve-b"}, {Id: "3", Name: "pve-c", Status: "deleting"},
		{Id: "4", Name: "diverged", Diverged: true}, {Id: "5", Name: "hourly"},
	}
	for name, tc := range map[string]struct {
		isOnZFS bool
		target  string
		want    []string
	}{
		"another pool":  {false, "1", nil},
		"oldest on ZFS": {true, "1", []string{"b", "hourly"}},
		"newest on ZFS": {true, "5", nil},
	} {
		t.Run(name, func(t *testing.T) {
			if got := selectBlockers(&pb.Share{RevertDeletesSnapshots: tc.isOnZFS}, snapshots, tc.target); !slices.Equal(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func TestRemainingQuota(t *testing.T) {
	planned := &pb.Share{Creator: "pve", TypeId: "mirrored", DesiredReplicas: 3}
	for name, tc := range map[string]struct {
		limit *pb.Limit
		want  int64
	}{
		"own user":         {&pb.Limit{Resource: "volume-size", User: "pve", Limit: 90, Used: 30}, 20},
		"another user":     {&pb.Limit{Resource: "volume-size", User: "ann", Limit: 90}, cairn.MaxSize},
		"own type":         {&pb.Limit{Resource: "volume-size", TypeId: "mirrored", Limit: 90}, 30},
		"another type":     {&pb.Limit{Resource: "volume-size", TypeId: "local", Limit: 90}, cairn.MaxSize},
		"without replicas": {&pb.Limit{Resource: "volume-total-size", Limit: 90, Used: 30}, 60},
		"exceeded":         {&pb.Limit{Resource: "volume-size", Limit: 30, Used: 90}, 0},
		"file shares":      {&pb.Limit{Resource: "size", Limit: 90}, cairn.MaxSize},
	} {
		t.Run(name, func(t *testing.T) {
			if got := remainingQuota([]*pb.Limit{tc.limit}, planned); got != tc.want {
				t.Errorf("got %d, want %d", got, tc.want)
			}
		})
	}
}
