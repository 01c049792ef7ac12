package newpool

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

func expect(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("got %v; want %q", err, want)
	}
}

// createTree creates files with their contents, and directories for names that end in a slash.
func createTree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		dir, file := filepath.Split(name)
		err := os.MkdirAll(filepath.Join(root, dir), 0o755)
		if err == nil && file != "" {
			err = os.WriteFile(filepath.Join(root, name), []byte(text), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestCheckDirectory(t *testing.T) {
	root := createTree(t, map[string]string{
		"node/data/": "", "disk/pool/": "", "fresh/lost+found/": "", "repaired/lost+found/#12": "", "used/file": "", "open/": "",
		"own/.cairn-pool": `{"format":1,"pool":"n1/new"}`, "own/replica/": "", "foreign/.cairn-pool": `{"format":1,"pool":"n2/data"}`,
	})
	at := func(name string) string { return filepath.Join(root, name) }
	if err := errors.Join(os.Symlink(at("node/data"), at("link")), os.Symlink(at("none"), at("dangling")),
		os.Symlink(at("disk/pool"), at("alias")), os.Chmod(at("open"), 0o777)); err != nil {
		t.Fatal(err)
	}
	c := Checker{Pool: "n1/new", DataDir: at("node/data"), Repositories: map[string]string{"nightly": at("backups")}, Others: []Other{
		{Name: "data", Driver: "dir", Location: at("alias")}, {Name: "gone", Driver: "dir", Location: at("unmounted/pool"), IsMissing: true},
	}}
	for name, tt := range map[string]struct{ path, want string }{
		"new":                       {"new", ""},
		"new file system":           {"fresh", ""},
		"formerly this pool":        {"own", ""},
		"recovered files":           {"repaired", `contains "#12"`},
		"foreign data":              {"used", `contains "file"`},
		"repository":                {"backups", "overlaps backup repository nightly"},
		"file":                      {"used/file", "is not a directory"},
		"no parent":                 {"none/new", "does not exist"},
		"in the data directory":     {"node/data/new", "overlaps the data directory"},
		"around the data directory": {"node", "overlaps the data directory"},
		"through a link":            {"link/new", "symbolic link"},
		"dangling link":             {"dangling", "does not exist"},
		"in a pool behind a link":   {"disk/pool/new", "overlaps pool data"},
		"around a missing pool":     {"unmounted", "overlaps pool gone"},
		"another node's pool":       {"foreign", "belongs to pool n2/data"},
		"in another node's pool":    {"foreign/new", "is inside the pool"},
		"replaceable":               {"open/new", "other users"},
	} {
		t.Run(name, func(t *testing.T) { expect(t, c.Check(t.Context(), "dir", at(tt.path), Disk{}), tt.want) })
	}
}

func TestIsSystemDirectory(t *testing.T) {
	for path, want := range map[string]bool{
		"/": true, "/etc/cron.d": true, "/var/spool/cron": true, "/root/.ssh": true, "/home": true,
		"/srv/cairn": false, "/mnt": false, "/var/lib/cairn/pool": false, "/library": false,
	} {
		if got := isSystemDirectory(path); got != want {
			t.Errorf("%s: got %t", path, got)
		}
	}
}

func TestOnlyDisposableNodesHaveTemporaryPools(t *testing.T) {
	for _, path := range []string{"/tmp/no-such-pool", "/var/tmp/no-such-pool"} {
		expect(t, CheckFirst(path, "/var/lib/cairn"), "temporary directory")
		expect(t, CheckFirst(path, "/tmp/cairn"), "")
	}
	expect(t, Checker{DataDir: "/usr"}.Check(t.Context(), "dir", "/tmp/no-such-pool", Disk{}), "temporary directory")
}

func localDisks() ([]string, error) {
	return []string{"/dev/sda", "/dev/sdb", "/dev/sdc", "/dev/sdd"}, nil
}

// transcript maps the end of a command line to its output. Any other command fails.
type transcript map[string]string

func (tr transcript) Run(_ context.Context, c tool.Cmd) (tool.Result, error) {
	for end, out := range tr {
		if strings.HasSuffix(strings.Join(c.Args, " "), end) {
			return tool.Result{Stdout: []byte(out)}, nil
		}
	}
	return tool.Result{}, &tool.ExitError{Cmd: c.String(), Code: 1, Stderr: []byte("dataset does not exist")}
}

func TestCheckDatasetAndVolumeGroup(t *testing.T) {
	root := createTree(t, map[string]string{"data/": "", "tank/home/file": "", "tank/old/": ""})
	c := Checker{Pool: "n1/new", DataDir: root + "/data", Others: []Other{
		{Name: "old", Driver: "zfs", Location: "tank/old"}, {Name: "thin", Driver: "lvm", Location: "both/taken"},
		{Name: "thick", Driver: "lvm", Location: "thick"},
	}, LocalDisks: localDisks, Runner: transcript{
		"mountpoint tank": root + "/tank\tdefault\n", "cairn:pool tank": "-\t-\n", "volume tank": "tank\ntank/old\n",
		"mountpoint tank/old":  root + "/tank/old\tdefault\n",
		"mountpoint tank/home": root + "/tank/home\tdefault\n", "cairn:pool tank/home": "-\t-\n", "volume tank/home": "tank/home\n",
		"mountpoint tank/own": root + "/tank/home\tlocal\n", "cairn:pool tank/own": "n1/new\tlocal\n",
		"mountpoint rpool": "none\tlocal\n", "cairn:pool rpool": "-\t-\n", "volume rpool": "rpool\nrpool/ROOT\n",
		"--devices /dev/sda,/dev/sdb,/dev/sdc,/dev/sdd --readonly --noheadings --separator | -o lv_name,pool_lv,lv_tags,vg_tags,lv_layout blank": "",
		"lv_layout system": "  root||||linear\n", "lv_layout own": "  r1|||cairn.pool=n1/new|linear\n",
		"lv_layout vg": "  root||||linear\n  empty||||thin,pool\n  used||||thin,pool\n  vm|used|||thin,sparse\n" +
			"  own||cairn.pool=n1/new||thin,pool\n  r1|own|||thin,sparse\n",
		"lv_layout both":  "  empty||||thin,pool\n  r1|taken|||thin,sparse\n  taken||cairn.pool=n1/thin||thin,pool\n",
		"lv_layout thick": "  empty|||cairn.pool=n1/thick|thin,pool\n  r1|||cairn.pool=n1/thick|linear\n",
	}}
	for name, tt := range map[string]struct{ driver, location, want string }{
		"new dataset":       {"zfs", "tank/cairn", ""},
		"own dataset":       {"zfs", "tank/own", ""},
		"dataset of files":  {"zfs", "tank/home", `contains "file"`},
		"dataset in a pool": {"zfs", "tank/old/new", "overlaps pool old"},
		"children":          {"zfs", "rpool", "contains other datasets"},
		"no mount point":    {"zfs", "rpool/cairn", "has no mount point"},
		"no zpool":          {"zfs", "none/cairn", "exit 1"},
		"empty group":       {"lvm", "blank", ""},
		"own group":         {"lvm", "own", ""},
		"empty thin pool":   {"lvm", "vg/empty", ""},
		"own thin pool":     {"lvm", "vg/own", ""},
		"system's group":    {"lvm", "system", "logical volume root"},
		"used thin pool":    {"lvm", "vg/used", "logical volume vm"},
		"no thin pool":      {"lvm", "vg/none", "does not exist"},
		"thick beside thin": {"lvm", "both", ""},
		"thin beside thick": {"lvm", "thick/empty", ""},
		"foreign thin data": {"lvm", "vg", "logical volume vm"},
		"same thin pool":    {"lvm", "both/taken", "overlaps pool thin"},
		"same group":        {"lvm", "thick", "overlaps pool thick"},
		"option":            {"lvm", "--all", "want a volume group"},
	} {
		t.Run(name, func(t *testing.T) { expect(t, c.Check(t.Context(), tt.driver, tt.location, Disk{}), tt.want) })
	}
}

func TestCheckKernelUse(t *testing.T) {
	sys := createTree(t, map[string]string{"sda/holders/": "", "sdb/holders/": "", "sdb/sdb1/": "", "sdc/holders/md0/": "", "dm-3/holders/": "", "sdd/": ""})
	for device, want := range map[string]string{"sda": "", "sdb": "partition sdb1", "sdc": "used by md0", "dm-3": "not a local disk", "sdd": "holders"} {
		t.Run(device, func(t *testing.T) {
			expect(t, Checker{LocalDisks: localDisks}.checkKernelUse(device, filepath.Join(sys, device)), want)
		})
	}
}
