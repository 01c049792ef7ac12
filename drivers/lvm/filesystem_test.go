package lvm

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestDetectFS(t *testing.T) {
	head := func(change func(head []byte)) []byte {
		all := make([]byte, 4096)
		change(all)
		return all
	}
	for _, test := range []struct {
		name   string
		head   []byte
		kind   string
		faulty bool
		want   error
	}{
		{"xfs", head(func(h []byte) { copy(h, "XFSB") }), "xfs", false, nil},
		{"ext4", head(func(h []byte) { h[1080], h[1081], h[1082] = 0x53, 0xef, 1 }), "ext4", false, nil},
		{"ext4 with recorded errors", head(func(h []byte) { h[1080], h[1081], h[1082] = 0x53, 0xef, 3 }), "ext4", true, nil},
		{"nothing", head(func([]byte) {}), "", false, errUnknownFS},
		{"a disk with partitions", head(func(h []byte) { h[510], h[511] = 0x55, 0xaa }), "", false, cairn.ErrPrecondition},
	} {
		t.Run(test.name, func(t *testing.T) {
			device := filepath.Join(t.TempDir(), "device")
			if err := os.WriteFile(device, test.head, 0o600); err != nil {
				t.Fatal(err)
			}
			k, faulty, err := detectFS(device)
			if k.name != test.kind || faulty != test.faulty || !errors.Is(err, test.want) {
				t.Errorf("%q, %t, %v; want %q, %t, %v", k.name, faulty, err, test.kind, test.faulty, test.want)
			}
		})
	}
}
