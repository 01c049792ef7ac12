package pools

import (
	"strings"
	"testing"
)

func TestMissingPoolDirectoryHasItsParentsFileSystem(t *testing.T) {
	for name, c := range map[string]struct {
		path    string
		want    bool
		wantErr string
	}{
		"below a mount point":   {path: "/proc/cairn-pool", want: true},
		"on the system disk":    {path: "/cairn-pool-of-no-test/"},
		"parent is missing too": {path: "/proc/cairn-disk/pool", wantErr: "/proc/cairn-disk: no such file"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := isOnOwnFileSystem(c.path)
			if got != c.want || (err == nil) != (c.wantErr == "") || err != nil && !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("isOnOwnFileSystem(%q) = %t, %v; want %t, %q", c.path, got, err, c.want, c.wantErr)
			}
		})
	}
}
