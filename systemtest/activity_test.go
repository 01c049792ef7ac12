package systemtest

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestIOIsMeasured transfers known amounts over WebDAV and NBD, and finds them in /metrics, the API,
// cairn top and cairn history.
func TestIOIsMeasured(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	h := newVolumeHost(c)
	docs := c.createShare("docs", "4MiB")
	c.mustRun(nil, "volume", "create", "db", "--size", "64MiB")
	c.mustRun(nil, "share", "create", "idle", "--size", "64MiB", "--project", "other")
	disk := h.attachVolume()
	transfer := func() {
		c.putFile(docs, "file", make([]byte, 900_000))
		c.getFile(docs, "file")
		c.getFile(docs, "file")
		h.overwriteRange(disk, 7, 0, 512<<10)
		h.overwriteRange(disk, 8, 1<<20, 4096) // small enough for the server's inline path
	}
	transfer()

	c.waitUntil(time.Minute, "the counters", func(context.Context) (bool, error) {
		var all string
		for _, server := range c.Servers() {
			_, text := c.scrapeMetrics(server, true)
			all += text
		}
		for _, want := range []string{
			`written_bytes_total{project="default",resource="share/docs"} 900000` + "\n",
			`read_bytes_total{project="default",resource="share/docs"} 1.8e+06` + "\n",
			`writes_total{project="default",resource="share/docs"} 1` + "\n",
			`written_bytes_total{project="default",resource="volume/db"} 528384` + "\n",
			`read_bytes_total{project="default",resource="volume/db"} 528384` + "\n",
			`writes_total{project="default",resource="volume/db"} 2` + "\n",
			`reads_total{project="default",resource="volume/db"} 2` + "\n",
			`io_seconds_total{project="default",resource="volume/db"} `,
			`reads_total{project="other",resource="share/idle"} 0` + "\n",
		} {
			if !strings.Contains(all, "\ncairn_share_"+want) {
				return false, fmt.Errorf("no cairn_share_%s in %q", want, regexp.MustCompile(`(?m)^cairn_share_\w+_total.*`).FindAllString(all, -1))
			}
		}
		return true, nil
	})

	// Rates cover only the last few seconds, so each attempt transfers the data again.
	c.waitUntil(2*time.Minute, "the rates", func(context.Context) (bool, error) {
		transfer()
		var a cairnv1.GetActivityResponse
		c.mustRun(&a, "top", "--project", "*")
		rows := a.GetBusiest()
		if len(rows) != 3 || len(a.GetFullest()) != 3 {
			return false, fmt.Errorf("want 3 rows: %v", &a)
		}
		files, volume, idle := rows[0].GetRates(), rows[1].GetRates(), rows[2].GetRates()
		isNear := func(got, want float64) bool { return got > 0.999*want && got < 1.001*want }
		if rows[0].GetName() != "share/docs" || rows[1].GetName() != "volume/db" || a.GetFullest()[0].GetName() != "share/docs" ||
			!isNear(files.GetWriteBytes()/files.GetWriteOps(), 900_000) || !isNear(volume.GetWriteBytes()/volume.GetWriteOps(), 528384/2) ||
			!isNear(a.GetTotal().GetWriteBytes(), files.GetWriteBytes()+volume.GetWriteBytes()) ||
			volume.GetLatencySeconds() <= 0 || idle.GetLatencySeconds() != -1 {
			return false, fmt.Errorf("unexpected: %v", &a)
		}
		table := c.runCLI("top").stdout
		if !regexp.MustCompile(`^Total: reads .*\n\nNAME .*\nshare/docs +default .*iB/s .* 2\d%\nvolume/db +default .*iB/s .*\n$`).MatchString(table) {
			return false, fmt.Errorf("unexpected table:\n%s", table)
		}
		t.Log("\n" + table)
		return true, nil
	})
	for args, want := range map[string]string{"db": "volume/db\n", "--project other": "share/idle\n", "--sort used --limit 1": "share/docs\n"} {
		if o := c.runCLI(append([]string{"top", "-o", "name"}, strings.Fields(args)...)...); o.stdout != want {
			t.Errorf("%s: %q, want %q: %s", o.command, o.stdout, want, o.stderr)
		}
	}
	c.runCLI("top", "missing").expectFailure(t, exitNotFound, "missing")

	node := c.activeServer(docs)
	for _, resource := range []string{"share/docs", "volume/db", "node/" + node.Name, "cluster"} {
		c.waitUntil(time.Minute, "the history of "+resource, func(context.Context) (bool, error) {
			o := c.runCLI("history", resource)
			if !regexp.MustCompile(`\nused .*\nread_ops .*\nwrite_ops .*\nread_bytes .*\nwrite_bytes .*[1-9].*B/s.*\nlatency .*\d[um]?s`).MatchString(o.stdout) {
				return false, fmt.Errorf("unexpected:\n%s%s", o.stdout, o.stderr)
			}
			return true, nil
		})
	}

	c.mustSucceed(node.Kill())
	c.waitUntil(time.Minute, "the stopped node", func(context.Context) (bool, error) {
		var a cairnv1.GetActivityResponse
		c.mustRun(&a, "top", "--project", "*")
		return slices.Equal(a.GetUnreachableNodes(), []string{node.Name}), nil
	})
}
