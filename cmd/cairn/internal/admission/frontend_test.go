package admission

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestFrontEndsAreLimitedPerUser(t *testing.T) {
	var limits FrontEnds
	for name, test := range map[string]struct {
		count   int
		acquire func(user string) (func(), error)
	}{
		"calls":   {maxCallsPerUser, limits.AcquireCallSlot},
		"buffers": {4, func(user string) (func(), error) { return limits.ReserveBufferMemory(user, maxUnsentBytes/4) }},
	} {
		var release func()
		for range test.count {
			release = must(test.acquire("ann"))
		}
		if _, err := test.acquire("ann"); !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("%s beyond the limit: %v", name, err)
		}
		must(test.acquire("bob"))
		release()
		must(test.acquire("ann"))
	}
}

func TestFrontEndRequestsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limits FrontEnds
		for name, request := range map[string]*pb.CreateGroupRequest{
			"bytes":  {Name: strings.Repeat("x", maxRequestBytes)},
			"values": {Members: make([]string, maxFields+1)},
		} {
			if err := limits.AdmitRequest(t.Context(), "ann", request); !errors.Is(err, cairn.ErrInvalid) {
				t.Errorf("too many %s: %v", name, err)
			}
		}
		start, large := time.Now(), &pb.CreateGroupRequest{Name: strings.Repeat("x", userBytesPerSecond/8)}
		for range 16 {
			if err := limits.AdmitRequest(t.Context(), "ann", large); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took < time.Second {
			t.Errorf("sending two seconds' worth of requests took %s, want at least 1s", took)
		}
	})
}
