package iscsitest

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// suites lists the iscsi-test-cu suites whose results depend on how a disk is configured. They take
// one second in total, whereas all 46 take half a minute.
var suites = []string{
	"GetLBAStatus", "Inquiry", "Mandatory", "ModeSense6", "PrinReadKeys", "ProutRegister", "ProutReserve", "Read16", "ReadCapacity10", "ReadCapacity16",
	"ReadOnly", "ReportSupportedOpcodes", "TestUnitReady", "Unmap", "WriteSame16", "iSCSIResiduals",
}

// CompareWithBareDisk runs iscsi-test-cu on a Cairn volume and on a bare disk, and fails the test
// if the numbers of failures differ. A bare disk is a plain LUN of the same server without
// authentication. Both disks must admit the two given hosts.
func CompareWithBareDisk(t *testing.T, volume cairn.ExportLocation, bare string, one, two cairn.AccessRule) {
	t.Helper()
	chap := cairn.AttachmentCHAP(one.ID, drivertest.VolumeSecret(one.ID))
	ours := strings.Replace(volume.URL, "://", "://"+chap.User+"%"+chap.Password+"@", 1)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	failures := func(url, suite string) string {
		result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "iscsi-test-cu", Args: []string{"-d", "-n", "-i", one.Initiator, "-I", two.Initiator, "-t", "ALL." + suite, url}})
		var exit *tool.ExitError
		if errors.As(err, &exit) {
			result.Stdout = exit.Stdout
		}
		found := summary.FindSubmatch(result.Stdout)
		if found == nil {
			t.Errorf("%s with %s: %v\n%s", suite, url, err, result.Stdout)
			return ""
		}
		return string(found[1])
	}
	for _, suite := range suites {
		start := time.Now()
		var want, got string
		var both sync.WaitGroup
		both.Go(func() { want = failures(bare, suite) })
		both.Go(func() { got = failures(ours, suite) })
		both.Wait()
		if t.Logf("%s: %s of a volume fail, and %s of a bare disk (%v)", suite, got, want, time.Since(start)); got != want {
			t.Errorf("%s: %s tests fail with a volume, and %s with a bare disk", suite, got, want)
		}
	}
}

// summary matches the test totals of iscsi-test-cu (total, ran, passed, failed) and captures the
// failures.
var summary = regexp.MustCompile(`(?m)^ *tests +\d+ +\d+ +\d+ +(\d+)`)
