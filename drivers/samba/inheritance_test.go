package samba_test

import (
	"errors"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloudsoda/go-smb2"
	"github.com/cloudsoda/sddl"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// office is a share of the users alice and bob, whose warnings the test receives.
type office struct {
	*testShare
	alice, bob *smbtest.Client
	share      *smb2.Share // connected as alice
	aliceSID   string
	warnings   chan error
}

func newOffice(t *testing.T, root string) *office {
	o := &office{warnings: make(chan error, 100)}
	o.testShare = newTestShare(t, func(c *samba.Config) { c.Warn = func(_ cairn.ReplicaID, err error) { o.warnings <- err } })
	o.spec.Root = root
	users := o.admit("alice", "bob")
	o.alice, o.bob = users[0], users[1]
	session, share, err := samba.Connect(t.Context(), o.at.URL, "alice", o.password, netip.Addr{})
	must(t, err)
	t.Cleanup(func() { _ = session.Logoff() }) // The server may have closed the session.
	o.share = share
	o.create("first")
	o.aliceSID, _, _ = strings.Cut(strings.TrimPrefix(o.descriptor("first"), "O:"), "G:")
	return o
}

// create lets alice create files, and folders for the names that end with a slash.
func (o *office) create(names ...string) {
	o.Helper()
	for _, name := range names {
		if !strings.HasSuffix(name, "/") {
			must(o.T, o.alice.Write(o.Context(), o.at, name, []byte("text")))
		} else {
			must(o.T, o.share.Mkdir(path.Clean(name), 0o777))
		}
	}
}

// descriptor returns the owner, group and list that Samba reports, in SDDL.
func (o *office) descriptor(name string) string {
	o.Helper()
	d, err := o.share.SecurityInfo(path.Clean(name), smb2.OwnerSecurityInformation|smb2.GroupSecurityInformation|smb2.DACLSecurityInformation)
	must(o.T, err)
	return d.String()
}

func (o *office) list(name string) string {
	o.Helper()
	_, list, _ := strings.Cut(o.descriptor(name), "D:")
	return strings.ReplaceAll(list, o.aliceSID, "alice")
}

func (o *office) setList(name, list string) {
	o.Helper()
	d, err := sddl.FromString("D:" + strings.ReplaceAll(list, "alice", o.aliceSID))
	must(o.T, err)
	must(o.T, o.share.SetSecurityInfo(path.Clean(name), smb2.DACLSecurityInformation, d))
}

// downgrade leaves the empty root as release 0.5.0 does: converted, and without a list.
func (o *office) downgrade() {
	must(o.T, errors.Join(os.Remove(o.spec.Root+"/first"), unix.Removexattr(o.spec.Root, "security.NTACL"), unix.Removexattr(o.spec.Root, "trusted.cairn.smb.inherited")))
}

// repair exports the share again, and returns the warning that remains after a walk.
func (o *office) repair() error {
	o.Helper()
	for len(o.warnings) > 0 {
		<-o.warnings
	}
	o.mustExport(o.spec)
	if err := o.nextWarning(); err == nil || !strings.Contains(err.Error(), "still being converted") {
		o.Fatalf("warning during the walk = %v", err)
	}
	return o.nextWarning()
}

func (o *office) nextWarning() error {
	o.Helper()
	select {
	case err := <-o.warnings:
		return err
	case <-time.After(time.Minute):
		o.Fatal("no warning has changed")
		return nil
	}
}

// closeFolder restricts a folder to alice. Like Windows, it then replaces the inherited entries of
// the file in it, and retains the file's own.
func (o *office) closeFolder(folder, file string) {
	o.Helper()
	own := ""
	for _, entry := range strings.Split(o.list(file), "(")[1:] {
		if !strings.Contains(strings.Split(entry, ";")[1], "ID") {
			own += "(" + entry
		}
	}
	o.setList(folder, "PARAI(A;OICI;FA;;;alice)")
	o.setList(file, "ARAI"+own+"(A;ID;FA;;;alice)")
}

func TestNativeClosingAFolderClosesItsFiles(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T) *office{
		"new share": func(t *testing.T) *office {
			o := newOffice(t, t.TempDir())
			o.create("pay/", "pay/list")
			return o
		},
		"share of release 0.5.0": func(t *testing.T) *office {
			o := newOffice(t, t.TempDir())
			o.downgrade()
			o.create("pay/", "pay/list")
			must(t, o.repair())
			return o
		},
		"files of another protocol": func(t *testing.T) *office {
			root := t.TempDir()
			must(t, errors.Join(os.Mkdir(root+"/pay", 0o755), os.WriteFile(root+"/pay/list", nil, 0o644)))
			return newOffice(t, root)
		},
		"root with a private file": func(t *testing.T) *office {
			root := t.TempDir()
			must(t, os.WriteFile(root+"/private", nil, 0o600))
			o := newOffice(t, root)
			o.create("pay/", "pay/list")
			return o
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := prepare(t)
			must(t, o.bob.Write(t.Context(), o.at, "pay/list", nil))
			o.closeFolder("pay", "pay/list")
			if _, err := o.bob.Read(t.Context(), o.at, "pay/list"); !errors.Is(err, cairn.ErrDenied) {
				t.Errorf("bob reads a file in the closed folder, whose list is %s: got %v, want access denied", o.list("pay/list"), err)
			}
			must(t, o.alice.Write(t.Context(), o.at, "pay/list", nil))
		})
	}
}

func TestNativeRepairRetainsWhatUsersHaveSet(t *testing.T) {
	const open, others = "(A;;FA;;;WD)", "S-1-22-1-7"
	files := []struct{ name, set, want string }{
		{name: "plain/", want: "AI(A;OICIID;FA;;;WD)"},
		{name: "plain/file", want: "AI(A;ID;FA;;;WD)"},
		{name: "copied/", set: open, want: "AI(A;OICIID;FA;;;WD)"},
		{name: "copied/file", set: open, want: "AI(A;ID;FA;;;WD)"},
		{name: "denied", set: "(D;;FA;;;" + others + ")" + open + "(A;;FA;;;alice)", want: "AI(D;;FA;;;" + others + ")(A;;FA;;;alice)(A;ID;FA;;;WD)"},
		{name: "chosen", set: "P" + open, want: "P" + open},
		{name: "restricted", set: "(A;;FA;;;alice)", want: "P(A;;FA;;;alice)"},
		{name: "extended/", set: open + "(A;OICI;FA;;;alice)", want: "P" + open + "(A;OICI;FA;;;alice)"},
		{name: "closed/", set: "(A;OICI;FA;;;alice)", want: "P(A;OICI;FA;;;alice)"},
		{name: "closed/left open", set: open + "(A;ID;FA;;;alice)", want: open + "(A;ID;FA;;;alice)"},
		{name: "closed/skipped", want: "AI(A;ID;FA;;;WD)"},
	}
	o := newOffice(t, t.TempDir())
	o.downgrade()
	for _, f := range files {
		o.create(f.name)
	}
	owners := make(map[string]string)
	for _, f := range files {
		if owners[f.name], _, _ = strings.Cut(o.descriptor(f.name), "D:"); f.set != "" {
			o.setList(f.name, f.set)
		}
	}
	for range 2 { // The warning returns on every node, until a user has decided.
		if err := o.repair(); err == nil || !strings.HasSuffix(err.Error(), ": 3, such as closed/left open") {
			t.Errorf("warning = %v, want three exposed files", err)
		}
	}
	for _, f := range files {
		if got, want := o.descriptor(f.name), owners[f.name]+"D:"+strings.ReplaceAll(f.want, "alice", o.aliceSID); got != want {
			t.Errorf("%s: got %s, want %s", f.name, got, want)
		}
	}
	o.setList("extended", "P(A;OICI;FA;;;WD)")
	o.setList("closed/left open", "(A;ID;FA;;;alice)")
	o.setList("closed/skipped", "P"+open)
	must(t, o.repair())
}

func TestNativeFolderPassesNothingOnUntilItsListsAreProtected(t *testing.T) {
	o := newOffice(t, disktest.Mount(t, disktest.Formatted(t, "ext4")))
	o.downgrade()
	o.create("a/", "a/restricted", "b/")
	o.setList("a/restricted", "(A;;FA;;;alice)")
	locked := filepath.Join(o.spec.Root, "a/restricted")
	disktest.Run(t, "chattr", "+i", locked)
	if err := o.repair(); !errors.Is(err, unix.EPERM) {
		t.Errorf("warning = %v, want the error of the immutable file", err)
	}
	if got := o.list("a"); got != "(A;;FA;;;WD)" {
		t.Errorf("the folder of an unprotected list has %s", got)
	}
	disktest.Run(t, "chattr", "-i", locked)
	must(t, o.repair())
	if got := o.list("a") + o.list("a/restricted"); got != "AI(A;OICIID;FA;;;WD)P(A;;FA;;;alice)" {
		t.Errorf("after the retry, the folder and its file have %s", got)
	}
}

// Files that SMB users have created now have a list, which must not count as a user's choice.
func TestNativeInheritedListDoesNotExposeAPrivateFile(t *testing.T) {
	o := newOffice(t, t.TempDir())
	o.create("d/", "d/private")
	must(t, errors.Join(os.Chmod(o.spec.Root+"/d/private", 0o600), unix.Removexattr(o.spec.Root, "trusted.cairn.smb.converted")))
	must(t, errors.Join(os.Chown(o.spec.Root+"/d/private", 1000, 1000), os.Chown(o.spec.Root+"/d", 1000, -1), o.repair()))
	out := o.runSMBClient("del d/private")
	if _, err := os.Stat(o.spec.Root + "/d/private"); err != nil {
		t.Errorf("alice has deleted a private file: %v: %s", err, out)
	}
}
