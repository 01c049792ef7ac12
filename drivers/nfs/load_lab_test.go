//go:build lab

package nfs_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/nfs/nfstest"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// fioTimeout limits one fio run on the lab's emulated processor.
const fioTimeout = 5 * time.Minute

// fioArgs returns fio arguments that write checksummed blocks, bypassing the client's cache, and
// read them back.
func fioArgs(dir string, more ...string) []string {
	return append([]string{
		"--name=load", "--directory=" + dir, "--ioengine=psync", "--direct=1", "--rw=randwrite", "--bs=16k", "--size=1m",
		"--numjobs=2", "--fallocate=none", "--verify=crc32c", "--verify_fatal=1", "--thread",
	}, more...)
}

// testChecksummedLoad verifies the checksum of every block written over NFS, on the writing client
// and on a second client with an empty cache. It also checks that a client stops writing when it
// loses its rule during the load.
func testChecksummedLoad(l *lab) {
	root := l.createZpool("loaded")
	for _, version := range []string{"3", "4.2"} {
		l.Run("v"+version, func(t *testing.T) { (&lab{t, l.net}).runFioLoad(root, version) })
	}
}

func (l *lab) runFioLoad(root, version string) {
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	writer, reader := l.net.Nodes[0], l.net.Nodes[1]
	spec := l.newSpec(root, newIPRule("10.77.0.0/24", cairn.AccessRW))
	at := l.mustExport(e, spec)[0]
	mounted := make(map[*netlab.Node]string)
	for _, node := range []*netlab.Node{writer, reader} {
		dir, err := nfstest.New(l.T, node, version, clientMountOptions(version)...).Mount(l.Context(), at)
		l.requireNoError(err)
		mounted[node] = dir
	}
	for _, run := range []struct {
		node *netlab.Node
		args []string
	}{
		{writer, fioArgs(mounted[writer], "--do_verify=1")},
		{reader, fioArgs(mounted[reader], "--verify_only=1")},
	} {
		ctx, cancel := context.WithTimeout(l.Context(), fioTimeout)
		_, err := run.node.Run(ctx, tool.Cmd{Name: "fio", Args: run.args})
		cancel()
		l.requireNoError(err)
	}

	var output bytes.Buffer
	endless, err := writer.Start(tool.Spec{
		Name: "fio", Args: fioArgs(mounted[writer], "--filename=endless", "--time_based", "--runtime=1h"), Stdout: &output, Stderr: &output, OwnGroup: true,
	})
	l.requireNoError(err)
	defer func() { l.requireNoError(endless.Kill()) }()
	nfstest.Eventually(l.T, "fio has written data", func() bool {
		info, err := os.Stat(filepath.Join(root, "endless"))
		return err == nil && info.Size() > 0
	})
	spec.Rules = []cairn.AccessRule{newIPRule(reader.IPv4.String(), cairn.AccessRO)}
	l.mustExport(e, spec)
	select {
	case <-endless.Done():
	case <-time.After(fioTimeout):
		l.Fatal("a client keeps writing after its rule was removed")
	}
	if err := endless.Wait(); err == nil || !strings.Contains(output.String(), "Permission denied") && !strings.Contains(output.String(), "Stale file handle") {
		l.Errorf("fio after the client's rule was removed: %v; want a rejection:\n%s", err, &output)
	}
	l.mustUnexport(e, spec.ID)
	l.mustRun("sh", "-c", "rm "+filepath.Join(root, "load.*")+" "+filepath.Join(root, "endless"))
}
