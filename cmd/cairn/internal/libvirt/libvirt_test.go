package libvirt

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	id     = "01900000-0000-7000-8000-00000000000a"
	source = "<source dev='/dev/disk/by-id/cairn-" + id + "'/>"
)

func definition(name, disks string) string {
	return "<domain type='qemu'><name>" + name + "</name><devices>" + disks + "</devices></domain>"
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newHost(t *testing.T) Host {
	t.Helper()
	host, err := OpenHost(t.TempDir())
	must(t, err)
	return host
}

func writeFile(t *testing.T, h Host, dir, name, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Join(h.root, dir), 0o755))
	must(t, os.WriteFile(filepath.Join(h.root, dir, name), []byte(text), 0o600))
}

func TestParseGuest(t *testing.T) {
	for name, c := range map[string]struct {
		disks string
		want  []Disk
		err   error
	}{
		"other disks":     {disks: "<disk><source dev='/dev/sda'/></disk><disk><source file='/a'/></disk><disk/>"},
		"writable":        {disks: "<disk>" + source + "<backingStore/></disk>", want: []Disk{{ID: id}}},
		"read-only":       {disks: "<disk>" + source + "<readonly/></disk>", want: []Disk{{ID: id, IsReadOnly: true}}},
		"shareable":       {disks: "<disk>" + source + "<shareable/></disk>", want: []Disk{{ID: id, IsShareable: true}}},
		"base of overlay": {disks: "<disk><backingStore><backingStore>" + source + "</backingStore></backingStore></disk>", want: []Disk{{ID: id, IsReadOnly: true}}},
		"target of copy":  {disks: "<disk><mirror>" + source + "</mirror></disk>", want: []Disk{{ID: id}}},
		"twice":           {disks: "<disk>" + source + "<readonly/></disk><disk>" + source + "</disk>", want: []Disk{{ID: id}}},
		"name":            {disks: "<disk><source dev='/dev/disk/by-id/cairn-db'/></disk><disk>" + source + "</disk>", want: []Disk{{ID: id}}, err: cairn.ErrInvalid},
		"partition":       {disks: "<disk><source dev='/dev/disk/by-id/cairn-" + id + "-part1'/></disk>", err: cairn.ErrInvalid},
	} {
		guest, err := ParseGuest([]byte(definition("web", c.disks)))
		if guest.Name != "web" || !slices.Equal(guest.Disks, c.want) || !errors.Is(err, c.err) {
			t.Errorf("%s: got %+v, %v; want %+v, %v", name, guest, err, c.want, c.err)
		}
	}
	for _, text := range []string{"", "<domain>", "<domain/>", definition("../web", "")} {
		if _, err := ParseGuest([]byte(text)); err == nil {
			t.Errorf("%q: accepted", text)
		}
	}
}

func TestOnlyTheAnnouncedStartIsAMigration(t *testing.T) {
	for name, c := range map[string]struct {
		announced string
		delay     time.Duration
		isDefined bool // between the two calls
		want      bool
	}{
		"migration":         {announced: "web", want: true},
		"another guest's":   {announced: "mail"},
		"abandoned":         {announced: "web", delay: 2 * migrationLifetime},
		"offline migration": {announced: "web", isDefined: true},
	} {
		host := newHost(t)
		must(t, host.ExpectMigration(c.announced))
		if c.isDefined {
			writeFile(t, host, definitionDir, "web.xml", definition("web", ""))
		}
		for _, want := range []bool{c.want, false} {
			if got, err := host.TakeMigration("web", time.Now().Add(c.delay)); got != want || err != nil {
				t.Errorf("%s: got %t, %v; want %t", name, got, err, want)
			}
		}
	}
}

func TestFindOtherUser(t *testing.T) {
	host, disk := newHost(t), "<disk>"+source+"</disk>"
	expect := func(when, want string) {
		t.Helper()
		if got, _, err := host.FindOtherUser("web", id); got != want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", when, got, err, want)
		}
	}
	must(t, host.Claim("web", []byte(definition("web", disk))))
	expect("alone", "")
	must(t, host.Claim("mail", []byte(definition("mail", disk))))
	expect("while another starts", "mail")
	must(t, host.Unclaim("mail"))
	expect("after that has failed", "")
	writeFile(t, host, statusDir, "mail.xml", "<domstatus>"+definition("mail", disk)+"</domstatus>")
	expect("while another runs", "mail")
	writeFile(t, host, statusDir, "mail.xml", "<domstatus>")
	if _, _, err := host.FindOtherUser("web", id); err == nil {
		t.Error("a damaged status file counts as a guest without disks")
	}
}

func TestLockExcludesOtherCalls(t *testing.T) {
	host := newHost(t)
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	try := func() error { return host.WithLock(expired, id, func() error { return nil }) }
	if err := host.WithLock(t.Context(), id, try); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("while locked: got %v", err)
	}
	must(t, try())
}
