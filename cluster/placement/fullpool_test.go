package placement

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestCreationAvoidsFullPool(t *testing.T) {
	for name, c := range map[string]struct {
		zones        string
		free, filled int64 // of n1, which would win the tie
		want         []cairn.PoolID
	}{
		"a few blocks are left":      {"abc", 8 << 10, 0, []cairn.PoolID{"n2/data", "n3/data"}},
		"nearly full":                {"abcd", gib / 8, 0, []cairn.PoolID{"n2/data", "n3/data", "n4/data"}},
		"nearly full, but needed":    {"abc", gib / 8, 0, []cairn.PoolID{"n2/data", "n3/data", "n1/data"}},
		"leader has no measurements": {"abcd", -1, 95, []cairn.PoolID{"n2/data", "n3/data", "n4/data"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newZonedCluster(t, c.zones)
			f.mustApply(t, &fsm.ReportFill{Pool: "n1/data", Percent: c.filled})
			planner := Planner{Free: func(id cairn.PoolID) int64 {
				if id == "n1/data" {
					return c.free
				}
				return -1
			}}
			cmd, err := planner.Create(f.machine.View(), newCreation("v", cairn.MirroredType), idResolver{})
			if err != nil {
				t.Fatal(err)
			}
			var got []cairn.PoolID
			for _, r := range cmd.(*fsm.CreateShare).Replicas {
				got = append(got, r.Pool)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("pools %q, want %q", got, c.want)
			}
		})
	}
}
