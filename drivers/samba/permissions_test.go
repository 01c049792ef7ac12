package samba_test

import (
	"errors"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// admit replaces the share's rules with rw rules for the logins, and returns their clients.
func (s *testShare) admit(logins ...string) (clients []*smbtest.Client) {
	s.Helper()
	s.spec.Rules = nil
	for _, login := range logins {
		rule, password := userRule(s.T, login, cairn.AccessRW)
		client := &smbtest.Client{User: login, Password: password}
		s.Cleanup(client.Close)
		s.spec.Rules, clients = append(s.spec.Rules, rule), append(clients, client)
	}
	s.mustExport(s.spec)
	return clients
}

func TestNativeExistingFilesBecomeWritable(t *testing.T) {
	// user::rwx, user:7:r-x, group::---, mask::r-x, other::r-x
	const posixACL = "\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x05\x00\x07\x00\x00\x00" +
		"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x05\x00\xff\xff\xff\xff" + "\x20\x00\x05\x00\xff\xff\xff\xff"
	root, outside := disktest.Mount(t, disktest.Formatted(t, "ext4")), t.TempDir()
	dirs := map[string]struct {
		owner     int
		mode      os.FileMode
		attribute string
		want      error
	}{
		"plain":                  {owner: 1000, mode: 0o755},
		"private":                {owner: 1000, mode: 0o700, want: cairn.ErrDenied},
		"private to a group":     {owner: 1000, mode: 0o770, want: cairn.ErrDenied},
		"only listable":          {owner: 1000, mode: 0o744, want: cairn.ErrDenied},
		"access ACL":             {owner: 1000, mode: 0o755, attribute: "system.posix_acl_access"},
		"default ACL":            {owner: 1000, mode: 0o755, attribute: "system.posix_acl_default"},
		"private to domain user": {owner: 1_001_104, mode: 0o700, want: cairn.ErrDenied},
	}
	for name, d := range dirs {
		dir := filepath.Join(root, name)
		must(t, errors.Join(os.Mkdir(dir, d.mode), os.Chown(dir, d.owner, d.owner), os.WriteFile(dir+"/old", nil, 0o444)))
		if d.attribute != "" {
			must(t, unix.Setxattr(dir, d.attribute, []byte(posixACL), 0))
		}
	}
	must(t, errors.Join(os.Chmod(outside, 0o755), os.Symlink(outside, root+"/link"), os.Mkdir(root+"/mount", 0o755), os.WriteFile(root+"/a locked file", nil, 0o644)))
	disktest.Run(t, "mount", "--bind", outside, root+"/mount")
	disktest.Run(t, "chattr", "+i", root+"/a locked file")

	s := newTestShare(t)
	s.spec.Root = root
	users := s.admit("ann", "bob")
	for name, d := range dirs {
		for _, user := range users {
			for _, file := range []string{"/old", "/new"} {
				if err := user.Write(t.Context(), s.at, name+file, []byte("text")); !errors.Is(err, d.want) {
					t.Errorf("%s writes %s: got %v, want %v", user.User, name+file, err, d.want)
				}
			}
		}
	}
	if info, err := os.Stat(outside); err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("a directory outside the share has changed: %v, %v", info, err)
	}

	disktest.Run(t, "chattr", "-i", root+"/a locked file")
	s.mustExport(s.spec)
	if err := users[0].Write(t.Context(), s.at, "a locked file", nil); err != nil {
		t.Errorf("the failed conversion was not repeated: %v", err)
	}
}

func TestNativePrivateFilesStayPrivate(t *testing.T) {
	for name, c := range map[string]struct {
		owner int
		user  string
		rule  cairn.AccessRule
	}{
		"user":  {owner: 1000, user: "alice"},
		"guest": {owner: 65534, user: "nobody", rule: cairn.AccessRule{ID: "hosts", Kind: cairn.AccessIP, Who: "127.0.0.1", Level: cairn.AccessRW}},
	} {
		t.Run(name, func(t *testing.T) {
			s, root := newTestShare(t), t.TempDir()
			for dir, mode := range map[string]uint32{"/open": 0o755, "/sticky": 0o1777, "/closed": 0o700, "/unlisted": 0o711} {
				must(t, errors.Join(os.Mkdir(root+dir, 0o700), unix.Chmod(root+dir, mode), os.Chown(root+dir, c.owner, c.owner)))
			}
			files := map[string]os.FileMode{"f": 0o600, "open/f": 0o640, "sticky/f": 0o600, "closed/f": 0o644, "unlisted/f": 0o600}
			for file, mode := range files {
				must(t, errors.Join(os.WriteFile(root+"/"+file, []byte("secret"), mode), os.Chown(root+"/"+file, c.owner, c.owner)))
			}
			must(t, os.WriteFile(root+"/open/public", nil, 0o644))
			if s.spec.Root = root; c.rule.ID != "" {
				s.spec.Rules = []cairn.AccessRule{c.rule}
			}
			s.mustExport(s.spec)
			at, err := url.Parse(s.mustExport(s.spec)[0].URL) // A repeated export must keep the protection.
			must(t, err)
			local := t.TempDir()
			must(t, os.WriteFile(local+"/empty", nil, 0o600))
			commands := "lcd " + local + "; del open/public; put empty open/new"
			for file := range files {
				commands += strings.ReplaceAll("; get FILE -; put empty FILE; del FILE; put empty new; rename new FILE -f", "FILE", file)
			}
			out, err := exec.CommandContext(t.Context(), "smbclient", "//127.0.0.1"+at.Path, "-p", at.Port(), "-U", c.user+"%"+s.password, "-c", commands).CombinedOutput()
			t.Logf("smbclient: %v: %s", err, out)
			if strings.Contains(string(out), "secret") {
				t.Error("the client has read a private file")
			}
			for file := range files {
				if data, err := os.ReadFile(root + "/" + file); string(data) != "secret" {
					t.Errorf("%s: got %q, %v, want it unchanged", file, data, err)
				}
			}
			if left, err := os.ReadDir(root + "/open"); len(left) != 2 || left[1].Name() != "new" {
				t.Errorf("open: got %v, %v, want f and new", left, err)
			}
		})
	}
}

func TestNativeWindowsACLOpensNoPrivateFile(t *testing.T) {
	s := newTestShare(t)
	ann, root := s.admit("ann")[0], s.spec.Root
	must(t, errors.Join(ann.Write(t.Context(), s.at, "listed", nil), ann.RestrictToOwner(t.Context(), s.at, "listed")))
	must(t, errors.Join(os.Chown(root+"/listed", 1000, 1000), os.Chmod(root+"/listed", 0o600), os.WriteFile(root+"/plain", nil, 0o600)))
	must(t, errors.Join(os.WriteFile(root+"/own", nil, 0o600), os.Chown(root+"/own", int(cairn.LoginUID("ann")), 0)))
	convert := func() {
		must(t, unix.Removexattr(root, "trusted.cairn.smb.converted"))
		s.mustExport(s.spec)
	}
	convert()
	if _, err := ann.Read(t.Context(), s.at, "listed"); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("ann reads a private file whose ACL names her: got %v, want access denied", err)
	}
	if err := ann.RestrictToOwner(t.Context(), s.at, "plain"); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("ann sets the ACL of a private file: got %v, want access denied", err)
	}
	if err := errors.Join(ann.Write(t.Context(), s.at, "own", nil), ann.RestrictToOwner(t.Context(), s.at, "own")); err != nil {
		t.Errorf("ann uses her own private file: %v", err)
	}
	must(t, os.Chmod(root+"/plain", 0o644))
	convert()
	if err := ann.RestrictToOwner(t.Context(), s.at, "plain"); err != nil {
		t.Errorf("ann sets the ACL of a file that is no longer private: %v", err)
	}
}

func TestNativePrivateFilesFollowTransfer(t *testing.T) {
	s := newTestShare(t)
	for _, user := range s.admit("ann", "bob") {
		must(t, user.Write(t.Context(), s.at, user.User, []byte("secret")))
		must(t, user.RestrictToOwner(t.Context(), s.at, user.User))
	}
	// Bob skips one project, and gets his rule late in the next one.
	for _, logins := range [][]string{{"shop+ann"}, {"Web+ann+2"}, {"Web+ann+2", "Web+bob"}, {"ann", "bob"}} {
		for i, user := range s.admit(logins...) {
			own, other := []string{"ann", "bob"}[i], []string{"bob", "ann"}[i]
			if err := errors.Join(user.RestrictToOwner(t.Context(), s.at, own), user.Write(t.Context(), s.at, own, nil)); err != nil {
				t.Errorf("%s uses the file of %s: %v", user.User, own, err)
			}
			if _, err := user.Read(t.Context(), s.at, other); !errors.Is(err, cairn.ErrDenied) {
				t.Errorf("%s reads the file of %s: got %v, want access denied", user.User, other, err)
			}
		}
	}
}
