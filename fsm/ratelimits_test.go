package fsm

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRateLimitsNeedAnEnforcer(t *testing.T) {
	t.Parallel()
	const (
		limit  = " spec.total_iops_sec=100;"
		volume = "create-share x type=slow format=block protocol=iscsi replicas=n1/fast"
		single = " replication=sync spec.min_copies=1 spec.default_replicas=1"
	)
	for name, test := range map[string]struct {
		script string
		want   error
	}{
		"synchronous iSCSI":  {"pools n1 fast:1TiB:proto~iscsi; create-type slow format=block" + single + limit + volume, nil},
		"plain iSCSI":        {"pools n1 fast:1TiB:proto~iscsi; create-type slow format=block" + limit + volume, cairn.ErrNotSupported},
		"shares on volumes":  {"create-type slow" + single + limit, nil},
		"other shares":       {"create-type slow" + limit, cairn.ErrInvalid},
		"asynchronous share": {"create-type slow replication=dr" + limit, cairn.ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := runMirroredScript(t, test.script); !errors.Is(err, test.want) {
				t.Errorf("got %v, want %v", err, test.want)
			}
		})
	}
}
