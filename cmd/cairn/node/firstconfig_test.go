package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestFirstConfigurationMustHaveFormerPools(t *testing.T) {
	config := Config{FirstConfig: FirstConfig{FirstPool: "/srv/a/"}}
	for name, c := range map[string]struct {
		pool    string
		storage cairn.PoolStorage
		want    string
	}{
		"same":         {"data", cairn.PoolStorage{Location: "/srv/a"}, "<nil>"},
		"added":        {"fast", cairn.PoolStorage{Location: "/srv/b", IsAdded: true}, "<nil>"},
		"other path":   {"data", cairn.PoolStorage{Location: "/srv/b"}, "was in /srv/b"},
		"added there":  {"data", cairn.PoolStorage{Location: "/srv/b", IsAdded: true}, "was in /srv/b"},
		"other pool":   {"fast", cairn.PoolStorage{Location: "/srv/b"}, "write that file again"},
		"unknown path": {"data", cairn.PoolStorage{}, "write that file again"},
	} {
		if err := checkFormerPools(config, []cairn.Pool{{Name: c.pool, Driver: DriverDir, Storage: c.storage}}); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}
