package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	endian "encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/cli"
	"github.com/cairn-storage/cairn/drivers/samba"
)

const (
	filesPassword = "correct horse battery"
	// oldNames maps the IDs of the old server.
	oldNames = " --map-user 3001=ann,3002=bob,3003=cy --map-group 4001=sales,4002=staff"
)

// movingOffice has the users ann and bob in the group sales, cy, and the administrator dee.
type movingOffice struct {
	office
	ctx         context.Context
	source, url string
}

func newMovingOffice(c *volumeShareCluster, shareType string) *movingOffice {
	o := &movingOffice{office: newOffice(c.cluster), ctx: c.ctx, source: c.t.TempDir()}
	o.mustSucceed(os.Chmod(o.source, 0o755))
	for user, groups := range map[string]string{"ann": "staff,sales", "bob": "staff,sales", "cy": "staff", "dee": "staff"} {
		o.run("user add "+user+" --role reader --project default --group "+groups, "--password-file", o.file(filesPassword))
	}
	o.run("share create docs --size 400MiB --proto smb --type " + shareType)
	o.run("access allow docs group staff rw")
	o.run("access allow docs user dee admin")
	share, err := (&replicatedShare{c.cluster, "docs", ""}).getShare(c.ctx)
	o.mustSucceed(err)
	o.url = share.GetLocations()[0].GetUrl()
	return o
}

// put creates a file of the old server, or a directory if the content is empty.
func (o *movingOffice) put(name string, mode uint32, uid, gid int, content string) string {
	path := filepath.Join(o.source, name)
	if content == "" {
		o.mustSucceed(os.Mkdir(path, 0o700))
	} else {
		o.mustSucceed(os.WriteFile(path, []byte(content), 0o600))
	}
	o.mustSucceed(os.Chown(path, uid, gid))
	o.mustSucceed(unix.Chmod(path, mode))
	return path
}

// aclForUser returns a POSIX ACL that gives one further user the permissions.
func aclForUser(uid, permissions uint64) []byte {
	const noID = (1<<32 - 1) << 32
	acl := endian.LittleEndian.AppendUint32(nil, 2)
	for _, entry := range []uint64{noID | 6<<16 | 0x01, uid<<32 | permissions<<16 | 0x02, noID | 0x04, noID | permissions<<16 | 0x10, noID | 0x20} {
		acl = endian.LittleEndian.AppendUint64(acl, entry)
	}
	return acl
}

// expect runs a command, whose output must have the words.
func (o *movingOffice) expect(line string, code int, words ...string) {
	o.t.Helper()
	result := runCLIAs(o.ctx, o.configOf("boss"), strings.Fields(line)...)
	output := result.stdout + result.stderr
	if result.code != code || slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(output, word) }) {
		o.t.Fatalf("%s: exit %d, want %d and %q:\n%s", line, result.code, code, words, output)
	}
}

// as runs one of Samba's clients, and returns its output, which includes its errors.
func (o *movingOffice) as(user, program string, args ...string) string {
	output, _ := runProgram(o.ctx, program, append([]string{strings.TrimPrefix(o.url, "smb:"), "-U", user + "%" + filesPassword}, args...)...)
	return output
}

func (o *movingOffice) expectOutput(output string, words ...string) {
	o.t.Helper()
	if slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(output, word) }) {
		o.t.Errorf("want %q in:\n%s", words, output)
	}
}

// expectReaders checks that exactly these users, and the administrator, can read the content.
func (o *movingOffice) expectReaders(name, content string, readers ...string) {
	o.t.Helper()
	for _, user := range []string{"ann", "bob", "cy", "dee"} {
		want := "NT_STATUS_ACCESS_DENIED"
		if user == "dee" || slices.Contains(readers, user) {
			want = content
		}
		if output := o.as(user, "smbclient", "-c", "get "+name+" -"); !strings.Contains(output, want) {
			o.t.Errorf("%s reads %s: %q, want %q", user, name, output, want)
		}
	}
}

// TestImportIntoSMBShare moves an office in while its users work, and repeats that.
func TestImportIntoSMBShare(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		o := newMovingOffice(c, cairn.MirroredShareType)
		o.put("sales", 0o2770, 3001, 4001, "")
		offer := o.put("sales/offer", 0o664, 3001, 4001, "first offer")
		o.mustSucceed(unix.Setxattr(offer, "user.DosStream.note:$DATA", []byte("a stream\x00"), 0))
		o.mustSucceed(os.Chtimes(offer, time.Time{}, time.Date(2019, 6, 15, 12, 0, 0, 0, time.UTC)))
		o.put("sales/prices", 0o660, 3002, 4001, "first prices")
		o.put("notice", 0o644, 3001, 4002, "for all")
		o.mustSucceed(unix.Setxattr(o.put("review", 0o600, 3001, 4002, "for cy"), "system.posix_acl_access", aclForUser(3003, 4), 0))
		o.put("leaver", 0o700, 3009, 4002, "")
		o.put("leaver/diary", 0o644, 3009, 4002, "a secret")
		o.put("Notice", 0o644, 3001, 4002, "for all")
		o.mustSucceed(unix.Mkfifo(filepath.Join(o.source, "pipe"), 0o600))
		command := "share import docs " + o.source + oldNames
		o.expect(command, exitPrecondition, "5 copied", "2 not copied", "/leaver: user 3009 is not in the project", "--map-user 3009=NAME", "/pipe: is a device", "/notice: its name differs only in case")
		o.expectReaders("sales/offer", "first offer", "ann", "bob")
		o.expectReaders("review", "for cy", "ann", "cy")
		o.expectReaders("notice", "for all", "ann", "bob", "cy")
		o.expectReaders("leaver/diary", "a secret")
		o.expectOutput(o.as("bob", "smbclient", "-c", "allinfo sales/offer; get sales/offer:note -"), "2019", "a stream")
		o.expectOutput(o.as("dee", "smbcacls", "sales/offer"), `\ann`, `Unix Group\sales`)
		o.expectOutput(o.as("cy", "smbclient", "-c", "put "+o.file("x")+" notice"), "NT_STATUS_ACCESS_DENIED")
		o.as("bob", "smbclient", "-c", "put "+o.file("by bob")+" sales/new; rename sales/new sales/newer; put "+o.file("bob's offer")+" sales/offer")
		o.expectReaders("sales/newer", "by bob", "ann", "bob")

		command += " --exclude pipe --exclude notice"
		o.expect(command, 0, "0 copied (0B), 5 unchanged")
		o.expect(command+" --map-user 3009=cy", 0, "1 copied (0B)")
		o.expectReaders("leaver/diary", "a secret", "cy")
		command += " --map-user 3009=cy"
		o.put("sales/offer", 0o664, 3001, 4001, "second offer")
		o.put("sales/prices", 0o660, 3002, 4001, "second prices")
		o.expect(command, exitConflict, "1 copied", "/sales/offer: it has changed both", "--replace")
		o.expectReaders("sales/offer", "bob's offer", "ann", "bob")
		o.expectReaders("sales/prices", "second prices", "ann", "bob")
		_, share, err := samba.Connect(c.ctx, o.url, "bob", filesPassword, netip.Addr{})
		o.mustSucceed(err)
		open, err := share.Open(`sales\offer`)
		o.mustSucceed(err)
		o.expect(command+" --replace", exitPrecondition, "/sales/offer: bob at", "has it open")
		o.mustSucceed(open.Close())
		o.expect(command+" --replace", 0, "1 copied")
		o.expectReaders("sales/offer", "second offer", "ann", "bob")

		// As robocopy does, an administrator sets the owner, the list and the times over SMB.
		o.as("dee", "smbclient", "-c", "put "+o.file("by robocopy")+" copied; utimes copied -1 -1 2018:06:15-12:00:00 -1")
		o.as("dee", "smbcacls", "copied", "-S", "OWNER:bob,ACL:sales:ALLOWED/0/CHANGE")
		o.expectReaders("copied", "by robocopy", "ann", "bob")
		o.expectOutput(o.as("dee", "smbcacls", "copied")+o.as("ann", "smbclient", "-c", "ls copied"), `\bob`, "2018")
		o.awaitHealthy()

		o.put("huge", 0o644, 0, 0, strings.Repeat("x", 420<<20))
		result := runCLIAs(c.ctx, o.configOf("boss"), strings.Fields(command)...)
		o.expectOutput(result.stderr, "huge: the share or its pool is full")
		o.expectOutput(o.as("ann", "smbclient", "-c", "ls huge"), "NT_STATUS_NO_SUCH_FILE")
	})
}

func (o *movingOffice) awaitHealthy() {
	o.waitUntil(time.Minute, "a healthy share", func(context.Context) (bool, error) {
		return !strings.Contains(o.runCLI("status").stdout, "share/docs"), nil
	})
}

// cueWriter calls do when it has first received the cue.
type cueWriter struct {
	bytes.Buffer
	cue string
	do  func()
}

func (w *cueWriter) Write(p []byte) (int, error) {
	if w.do != nil && bytes.Contains(p, []byte(w.cue)) {
		w.do()
		w.do = nil
	}
	return w.Buffer.Write(p)
}

// TestImportAcrossFailover checks that an interrupted import fails, and that the next completes it.
func TestImportAcrossFailover(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		s := c.createMirrored("docs", "nfs")
		o := &movingOffice{office: newOffice(c.cluster), ctx: c.ctx, source: t.TempDir()}
		o.mustSucceed(os.Chmod(o.source, 0o755))
		contents := make(map[string]string)
		for _, d := range volumeShareDisruptions()[:2] {
			dir := strings.Fields(d.name)[0]
			o.put(dir, 0o755, 3001, 4001, "")
			for i := range 300 {
				name := fmt.Sprintf("%s/%03d", dir, i)
				contents[name] = strings.Repeat(rand.Text(), 1+i%100/99*50000)
				o.put(name, 0o644, 3001, 4001, contents[name])
			}
			// The node reports the pipe when it has the first of these files, and lacks the last.
			o.mustSucceed(unix.Mkfifo(filepath.Join(o.source, dir, "280-pipe"), 0o600))
			s.state.awaitReplicasInSync(3)
			old, repair := s.state.activeServer(), func() error { return nil }
			output := &cueWriter{cue: "280-pipe", do: func() { repair = d.start(s, old) }}
			getenv := func(key string) string { return map[string]string{"CAIRN_CONFIG": o.configOf("boss")}[key] }
			if code := cli.Main(c.ctx, []string{"share", "import", "docs", o.source}, getenv, strings.NewReader(""), output, output); code == 0 || !strings.Contains(output.String(), "the same command continues it") {
				t.Fatalf("%s: exit %d:\n%s", d.name, code, output)
			}
			s.state.awaitActiveReplicaMoved(old)
			o.mustSucceed(repair())
			o.mustSucceed(c.AwaitUp(c.ctx, old))
			o.mustSucceed(os.Remove(filepath.Join(o.source, dir, "280-pipe")))
			s.state.awaitReplicasInSync(3)
			o.expect("share import docs "+o.source, 0, "0 not copied")
		}
		client := c.mount(s.location, "reader")
		for name, content := range contents {
			c.expectContent(client, name, content)
		}
		if names, err := client.List(c.ctx, "kill"); err != nil || len(names) != 300 {
			t.Errorf("the directory has %d entries, want 300: %v", len(names), err)
		}
	})
}

// TestRestoreFilesIntoSMBShare restores from a snapshot and from a backup.
func TestRestoreFilesIntoSMBShare(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 1, func(c *volumeShareCluster) {
		o := newMovingOffice(c, cairn.LocalShareType)
		o.run("access allow docs user cy home")
		o.as("dee", "smbclient", "-c", "mkdir sales; put "+o.file("for all")+" moved; rename moved cy/moved")
		o.as("dee", "smbcacls", "sales", "-S", "ACL:sales:ALLOWED/OI|CI/CHANGE")
		o.as("bob", "smbclient", "-c", "mkdir sales/2026; put "+o.file("first offer")+" sales/2026/offer; put "+o.file("a stream")+" sales/2026/offer:note; "+
			"utimes sales/2026/offer -1 -1 2019:06:15-12:00:00 -1")
		describe := func() string {
			return o.as("dee", "smbcacls", "sales") + o.as("dee", "smbcacls", "sales/2026") + o.as("dee", "smbcacls", "sales/2026/offer")
		}
		lists := describe()
		o.run("snapshot create docs before")
		o.run("backup create docs --to " + local.Repository)
		for _, restore := range []string{"snapshot restore-files docs before ", "backup restore-files " + local.Repository + " docs "} {
			for _, path := range []string{"sales/2026/offer", "sales"} {
				o.as("dee", "smbclient", "-c", "deltree sales")
				o.expect(restore+path, 0, "1 copied")
				o.expectReaders("sales/2026/offer", "first offer", "ann", "bob")
				o.expectOutput(o.as("bob", "smbclient", "-c", "allinfo sales/2026/offer; get sales/2026/offer:note -"), "2019", "a stream")
				o.expectOutput(describe(), lists)
			}
			o.as("ann", "smbclient", "-c", "put "+o.file("newer offer")+" sales/2026/offer")
			o.expect(restore+"/", exitConflict, "/sales/2026/offer: the share has another version", "1 unchanged")
			o.expect(restore+"sales/2026/offer --to sales/2026/old", 0)
			o.expectReaders("sales/2026/old", "first offer", "ann", "bob")
			o.expectReaders("sales/2026/offer", "newer offer", "ann", "bob")
			o.expect(restore+"sales/2026/offer --replace", 0)
			o.expectReaders("sales/2026/offer", "first offer", "ann", "bob")

			// Only the home folder protects this file.
			o.expect(restore+"cy/moved --to leaked", exitPrecondition, "directory cy: is closed")
			o.expect(restore+"cy --to cy-old", 0)
			o.expectReaders("cy-old/moved", "for all", "cy")
			o.as("dee", "smbclient", "-c", "deltree cy-old")
			o.expect(restore+"missing", exitNotFound, "path missing")
		}
	})
}

// TestCopiesStayBehindClosedFolders imports and restores open files into folders that are closed now.
func TestCopiesStayBehindClosedFolders(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 1, func(c *volumeShareCluster) {
		o := newMovingOffice(c, cairn.LocalShareType)
		o.as("bob", "smbclient", "-c", "mkdir vault; mkdir vault/sub; mkdir most; put "+o.file("secret")+" vault/sub/old; put "+o.file("secret")+" open")
		o.run("snapshot create docs before")
		o.run("backup create docs --to " + local.Repository)
		o.as("dee", "smbcacls", "vault", "-S", "ACL:ann:ALLOWED/OI|CI/FULL,ACL:cy:ALLOWED/OI|CI/READ")
		o.as("dee", "smbcacls", "most", "-S", "ACL:sales:DENIED/OI|CI/FULL,ACL:Everyone:ALLOWED/OI|CI/FULL")
		for _, restore := range []string{"snapshot restore-files docs before ", "backup restore-files " + local.Repository + " docs "} {
			o.expect(restore+"vault/sub/old --replace", 0, "/vault: is closed to some users")
			o.expect(restore+"open --to vault/sub/moved --replace", 0)
			o.expectReaders("vault/sub/old", "secret", "ann", "cy")
			o.expectReaders("vault/sub/moved", "secret", "ann", "cy")
		}
		o.expectOutput(o.as("cy", "smbclient", "-c", "put "+o.file("x")+" vault/sub/old"), "NT_STATUS_ACCESS_DENIED")

		o.put("first", 0o755, 0, 0, "")
		o.put("first/hr", 0o700, 3001, 4001, "")
		o.put("first/hr/budget", 0o644, 3001, 4001, "of hr")
		o.put("second", 0o755, 0, 0, "")
		o.put("second/pay", 0o644, 3002, 4001, "secret")
		o.put("second/._pay", 0o644, 3002, 4001, "a fork")
		first, second := "share import docs "+o.source+"/first"+oldNames, "share import docs "+o.source+"/second"+oldNames
		o.expect(first, 0)
		for to, readers := range map[string][]string{"hr": {"ann"}, "hr/2025": {"ann"}, "vault": {"ann", "cy"}, "vault/sub/new": {"ann", "cy"}, "most": {"cy"}} {
			o.expect(second+" --replace --to "+to, 0, "is closed to some users", "smb:large_forks=true")
			o.expectReaders(to+"/pay", "secret", readers...)
		}
		o.expectOutput(o.as("bob", "smbclient", "-c", "ls hr/*"), "NT_STATUS_ACCESS_DENIED")
		o.expectOutput(o.as("bob", "smbclient", "-c", "ls hr/2025/*"), "NT_STATUS_ACCESS_DENIED")
		o.as("bob", "smbcacls", "vault/pay", "-S", "ACL:bob:ALLOWED/0/FULL") // He owns it.
		o.expectReaders("vault/pay", "secret", "ann", "cy")

		o.put("second/budget", 0o644, 0, 0, "other")
		o.expect(second+" --to hr", exitConflict, "/hr/budget: the share has a file of that name that was imported from another place", "2 unchanged")
		o.expect("share import docs "+o.source+"/first/hr --to hr"+oldNames, 0, "1 unchanged")
		o.mustSucceed(os.Chmod(o.source+"/first/hr", 0o750))
		o.expect(first, 0, "/hr: gets the rights of the original, which admit further users")
		o.expectReaders("hr/budget", "of hr", "ann", "bob")

		// An administrator closes an imported folder before the last import.
		o.as("dee", "smbcacls", "hr/budget", "-S", "ACL:cy:ALLOWED/0/FULL")
		o.as("dee", "smbcacls", "hr", "-S", "ACL:cy:ALLOWED/OI|CI/FULL")
		o.put("first/hr/@GMT-2020.01.01-00.00.00", 0o644, 3001, 4001, "odd")
		o.expect(first, 0, "1 unchanged", "stands for a previous version")
		o.expect(first+" --replace", 0)
		o.expectReaders("hr/budget", "of hr")
		o.expect("snapshot restore-files docs before vault --replace", 0, "/vault: gets the rights of the original")
	})
}

// TestImportIntoPoolDirectory imports before the share has a rule, and so before its conversion.
func TestImportIntoPoolDirectory(t *testing.T) {
	t.Parallel()
	s, source := startSMBCluster(t), t.TempDir()
	docs, _ := s.createSMBShare("docs", "default"), s.createSMBShare("other", "default")
	ann, bob := s.clientFor(s.grantUserAccess("other", "default", "ann", "rw")), s.clientFor(s.grantUserAccess("other", "default", "bob", "rw"))
	s.mustSucceed(os.Chmod(source, 0o755))
	file := filepath.Join(source, "plan")
	for _, content := range []string{"old", "hers"} {
		s.mustSucceed(errors.Join(os.WriteFile(file, []byte(content), 0o600), os.Chown(file, 3001, 0)))
		s.mustSucceed(errorIfFailed(s.runCLI("share", "import", "docs", source, "--map-user", "3001=ann")))
	}
	s.grantUserAccess("docs", "default", "ann", "rw")
	s.grantUserAccess("docs", "default", "bob", "rw")
	if got, err := ann.Read(t.Context(), docs, "plan"); err != nil || string(got) != "hers" {
		t.Errorf("ann reads %q, %v", got, err)
	}
	_, err := bob.Read(t.Context(), docs, "plan")
	s.expectAccessDenied("another user's private file", err)
}

// TestCopyFilesOverNFS checks modes, ACLs and links through a backup, and that Ganesha notices.
func TestCopyFilesOverNFS(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		s := c.createMirrored("docs", "nfs")
		o := &movingOffice{office: newOffice(c.cluster), ctx: c.ctx, source: t.TempDir()}
		o.mustSucceed(os.Chmod(o.source, 0o755))
		o.put("dir", 0o2755, 3001, 4001, "")
		o.put("dir/tool", 0o4755, 0, 0, "first")
		acl := aclForUser(3003, 4)
		o.mustSucceed(unix.Setxattr(o.put("dir/review", 0o600, 3001, 4001, "for cy"), "system.posix_acl_access", acl, 0))
		o.mustSucceed(os.Symlink("tool", filepath.Join(o.source, "dir/link")))
		o.expect("share import docs "+o.source, 0, "3 copied", "/dir/tool: loses its set-ID bits")
		o.run("backup create docs --to " + local.Repository)
		o.expect("backup restore-files "+local.Repository+" docs dir --to old", 0, "3 copied")
		roots, err := filepath.Glob(fmt.Sprintf("/proc/%d/root/run/cairn/volumes/*/*/data/old", s.state.activeServer().Pid()))
		if err != nil || len(roots) != 1 {
			t.Fatalf("mounts: %q, %v", roots, err)
		}
		var st unix.Stat_t
		got := make([]byte, len(acl))
		_, err = unix.Getxattr(roots[0]+"/review", "system.posix_acl_access", got)
		if target, _ := os.Readlink(roots[0] + "/link"); err != nil || !bytes.Equal(got, acl) || target != "tool" || unix.Stat(roots[0], &st) != nil || st.Mode&0o7777 != 0o2755 || st.Uid != 3001 {
			t.Errorf("ACL %x (%v), link to %q, directory with mode %o of %d", got, err, target, st.Mode, st.Uid)
		}

		client := c.mount(s.location, "reader")
		c.expectContent(client, "dir/tool", "first")
		_, err = client.List(c.ctx, "dir")
		o.mustSucceed(err)
		o.put("dir/tool", 0o755, 0, 0, "second")
		o.put("dir/new", 0o644, 0, 0, "new")
		o.expect("share import docs "+o.source, 0, "2 copied")
		o.waitUntil(2*time.Minute, "the changes over NFS", func(ctx context.Context) (bool, error) {
			names, err := client.List(ctx, "dir")
			content, _ := client.ReadFile(ctx, "dir/tool")
			return slices.Contains(names, "new") && string(content) == "second", err
		})
	})
}

// TestCopyFilesOnFileServer uses a share whose Samba has its own namespaces.
func TestCopyFilesOnFileServer(t *testing.T) {
	t.Parallel()
	withFileServer(t, func(o *fileServer) {
		o.createServer()
		o.addShare("docs", cairn.MirroredShareType)
		source := o.t.TempDir()
		o.mustSucceed(os.Chmod(source, 0o755))
		for i, content := range []string{"older", "secret"} {
			o.mustSucceed(os.WriteFile(filepath.Join(source, "file"), []byte(content), 0o644))
			o.mustSucceed(errorIfFailed(o.runCLI("share", "import", "docs", source, "--project", "team")))
			o.mustRun(nil, "snapshot", "create", "docs", fmt.Sprint("s", i), "--project", "team")
		}
		o.mustSucceed(errorIfFailed(o.runCLI("snapshot", "restore-files", "docs", "s1", "file", "--to", "restored", "--project", "team")))
		o.awaitFile(clientName, "docs", "", "restored")
	})
}
