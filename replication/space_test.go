package replication

import (
	"context"
	"net"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/space"
)

func TestMeasurePoolSurvivesGRPC(t *testing.T) {
	full := space.Free{ForData: -1, ForDeleting: 2}
	for name, c := range map[string]struct {
		measure func(context.Context, cairn.PoolID) (space.Free, error)
		want    space.Free
	}{
		"full pool":     {func(context.Context, cairn.PoolID) (space.Free, error) { return full, nil }, full},
		"older release": {nil, space.Unlimited()},
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestCluster(t)
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			h := l.startServerOn(listener, "n2", fakeSource{}, ServerConfig{MeasurePool: c.measure})
			if got, err := l.newClient("n1", "n2", h).MeasurePool(t.Context(), "n2", "pool"); err != nil || got != c.want {
				t.Errorf("MeasurePool() = %+v, %v; want %+v", got, err, c.want)
			}
		})
	}
}
