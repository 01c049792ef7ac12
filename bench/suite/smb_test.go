package suite

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/network"
)

const plainService = "//127.0.0.1/plain"

// sambaConfig leaves all settings that affect the speed at their defaults.
const sambaConfig = `[global]
interfaces = 127.0.0.1
bind interfaces only = yes
map to guest = bad user
guest account = root
load printers = no
log file = %[1]s/log
private dir = %[1]s
lock directory = %[1]s
state directory = %[1]s
cache directory = %[1]s
pid directory = %[1]s
ncalrpc dir = %[1]s/ncalrpc
[plain]
path = %[2]s
guest ok = yes
read only = no
`

// startSamba serves a directory as plainService. The caller must have a private network.
func startSamba(b *testing.B, dir string) {
	state := b.TempDir()
	config := filepath.Join(state, "smb.conf")
	mustSucceed(b, os.WriteFile(config, fmt.Appendf(nil, sambaConfig, state, dir), 0o600))
	cmd := exec.CommandContext(b.Context(), "smbd", "--foreground", "--configfile", config)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // It stops its children.
	exited := startProcess(b, cmd)
	b.Cleanup(func() { <-exited })
	awaitProcess(b, "smbd", exited, func() error {
		return exec.CommandContext(b.Context(), "smbclient", "--no-pass", plainService, "--command", "ls").Run()
	})
}

// benchSMBCopies compares uploads to a mirrored share with those to a plain Samba on one disk.
func (r *report) benchSMBCopies(b *testing.B, fs fileSystem, executable string) {
	const smallSize = 16 << 10
	files, sizeMiB := sizeFromEnv(b, "CAIRN_BENCH_FILES", 16, 1000), sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 16, 512)
	c, plainDir := startShareCluster(b, fs, executable, 3, "[smb]\n"), fs.mountTempDir(b)
	startSamba(b, plainDir)
	// A server may acknowledge data that is only in its page cache.
	uploadAndSync := func(service, source string, files int) sample {
		result, began := c.uploadFiles(service, source, files), time.Now()
		syscall.Sync()
		result.perSecond = float64(files) / (float64(files)/result.perSecond + time.Since(began).Seconds())
		return result
	}
	compare := func(title, service string, files, size int) {
		source := filepath.Join(b.TempDir(), "source")
		c.mustSucceed(os.WriteFile(source, randomData(size), 0o600))
		syscall.Sync()
		var ours, theirs []sample
		for range c.rounds {
			ours = append(ours, uploadAndSync(service, source, files))
			theirs = append(theirs, uploadAndSync(plainService, source, files))
		}
		one := compareRates(title+fs.titleSuffix, ours, "a plain Samba", theirs)
		amount := fmt.Sprint(files, " files")
		if files == 1 {
			amount = fmt.Sprint(sizeMiB, " MiB")
			one.detail = fmt.Sprintf("%.0f MiB/s; a plain Samba: %.0f MiB/s", medianSample(ours).perSecond*float64(sizeMiB), medianSample(theirs).perSecond*float64(sizeMiB))
		}
		one.addDetail(fmt.Sprintf("%d × %s; %s, Samba %s", c.rounds, amount, fs.description, strings.TrimPrefix(runProgram(b, "smbd", "--version"), "Version ")))
		r.addRow(one)
	}
	for _, share := range []struct{ durability, title string }{{"always", "mirrored SMB share"}, {"flush", "mirrored SMB share with the durability flush"}} {
		name := share.durability
		c.runCLI("share", "create", name, "--type", cairn.MirroredShareType, "--proto", "smb", "--size", fmt.Sprint(4096+c.rounds*sizeMiB, "MiB"))
		c.runCLI("share", "set", name, "--durability", share.durability)
		c.runCLI("access", "allow", name, "ip", network.ClientGate, "rw")
		c.awaitReplicasInSync(name)
		service := strings.TrimPrefix(c.getShare(name).GetLocations()[0].GetUrl(), "smb:")
		compare(share.title+", copying a large file", service, 1, sizeMiB*mib)
		compare(share.title+", copying a tree with files of 16 KiB", service, files, smallSize)
	}
}

// uploadFiles copies source into new directories of 20 files. One smbclient gets a command for each
// file, so that each has a latency.
func (c shareCluster) uploadFiles(service, source string, files int) sample {
	const perDirectory = 20
	cmd := exec.CommandContext(c.ctx, "stdbuf", "-i0", "-oL", "smbclient", "--no-pass", "--timeout=120", service)
	input, err := cmd.StdinPipe()
	c.mustSucceed(err)
	output, err := cmd.StdoutPipe()
	c.mustSucceed(err)
	cmd.Stderr = cmd.Stdout
	c.mustSucceed(cmd.Start())
	lines, prefix := bufio.NewScanner(output), uniqueName()
	run := func(command, reply string) error {
		_, err := fmt.Fprintln(input, command)
		for err == nil && lines.Scan() && !strings.Contains(lines.Text(), "NT_STATUS") {
			if strings.Contains(lines.Text(), reply) {
				return nil
			}
		}
		return errors.Join(fmt.Errorf("smbclient: %s: failed with %q", command, lines.Text()), err)
	}
	c.mustSucceed(run("pwd", "Current directory")) // The login does not count.
	result, err := runLoad(c.ctx, 1, files, func(_ context.Context, n int) error {
		dir := fmt.Sprint(prefix, "-", n/perDirectory)
		command := fmt.Sprintf("put %q %s/%d", source, dir, n)
		if n%perDirectory == 0 {
			command = "mkdir " + dir + "\n" + command
		}
		return run(command, "average")
	})
	c.mustSucceed(errors.Join(err, input.Close(), cmd.Wait()))
	return result
}
