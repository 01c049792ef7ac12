package iostat

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func collect(k Kernel, roots map[cairn.ReplicaID]string) (map[cairn.ReplicaID]Amounts, error) {
	got := make(map[cairn.ReplicaID]Amounts)
	err := k.Collect(roots, func(id cairn.ReplicaID, r Reading) { got[id] = r.Amounts })
	return got, err
}

func TestKernelCountsWritesToDevice(t *testing.T) {
	image := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(image, make([]byte, 4<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("losetup", "--find", "--show", image).CombinedOutput()
	if err != nil {
		t.Skipf("needs root and a loop device: %v: %s", err, out)
	}
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() {
		if err := exec.Command("losetup", "--detach", device).Run(); err != nil {
			t.Error(err)
		}
	})
	k, roots := Kernel{Proc: "/proc", Sys: "/sys"}, map[cairn.ReplicaID]string{"device": device, "file": image}
	before, err := collect(k, roots)
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("dd", "if=/dev/zero", "of="+device, "bs=64K", "count=16", "oflag=direct").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	after, err := collect(k, roots)
	if got, _ := after["device"].since(before["device"]); err != nil || len(after) != 1 || got.WriteBytes != 1<<20 || got.WriteOps != 16 {
		t.Errorf("%+v of %+v, %v; want 1 MiB in 16 writes, and nothing for the file", got, after, err)
	}
}

func TestKernelFindsOwnFileSystems(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"self/mountinfo": `20 1 253:3 / /lvm/a rw - ext4 /dev/mapper/vg-a rw
21 1 253:3 /sub /bind rw - ext4 /dev/mapper/vg-a rw
22 1 0:51 / /tank/b rw - zfs tank/my\040cairn/b rw
23 1 0:52 / /btrfs rw - btrfs /dev/sdb rw
24 1 253:4 / /lvm/damaged rw - ext4 /dev/mapper/vg-damaged rw
`,
		"dev/block/253:3/stat":     "  10 1 80 250 20 2 160 750 0 900 1000 0 0 0 0 0 0\n",
		"dev/block/253:4/stat":     "1 2\n",
		"spl/kstat/zfs/tank/state": "ONLINE\n",
		"spl/kstat/zfs/tank/objset-0x36": `31 1 0x01 7 2160 5214787391 8121245621
name                            type data
dataset_name                    7    tank/my cairn/b
writes                          4    3
nwritten                        4    300
reads                           4    4
nread                           4    400
nunlinks                        4    9
`,
	} {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got, err := collect(Kernel{Proc: dir, Sys: dir}, map[cairn.ReplicaID]string{
		"lvm": "/lvm/a", "zfs share": "/tank/b", "zfs volume": "/tank/b/disk", "damaged": "/lvm/damaged",
		"dir on a device": "/lvm/a/r", "dir on zfs": "/tank/b/r/data", "bind mount": "/bind", "btrfs": "/btrfs",
	})
	dataset := Amounts{ReadOps: 4, WriteOps: 3, ReadBytes: 400, WriteBytes: 300}
	want := map[cairn.ReplicaID]Amounts{"lvm": {10, 20, 80 * 512, 160 * 512, 30, 1}, "zfs share": dataset, "zfs volume": dataset}
	if !maps.Equal(got, want) || err == nil || !strings.Contains(err.Error(), "/lvm/damaged") {
		t.Errorf("%+v, %v; want %+v and an error for the damaged file", got, err, want)
	}
}
