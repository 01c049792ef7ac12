package systemtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// A complete run has at least these numbers of snapshots and backups.
	monthSnapshots, monthBackups = 700, 30
	minMonthSnapshots            = 80
	// hourInterval is the shortest real time for one hour of the test.
	hourInterval = 3 * time.Second
	// shortRetention is how many snapshots or backups each schedule retains. The test retains as
	// many daily backups.
	shortRetention = 2

	monthShare, monthVolume = "docs", "volume/db"
	monthRepositoryDir      = "/mnt/backup"
)

// The plan of a run, in percent of its hours.
const (
	killAt             = 15
	earlyFrom, earlyTo = 25, 40
	rebootAt           = 45
	replaceAt          = 65
	lateFrom           = 85
)

// month is the tutorial's cluster with a busy client on its volume and on its share.
type month struct {
	*cluster
	api                                   *client.Client
	hours, hoursPerDay, retainedSnapshots int

	// All faults hit the victim, so no restart hides a leak of the other two servers. The
	// successor has both primaries after the first fault.
	victim, successor *local.Server

	volume *syncVolume
	files  *monthFiles
	alarms monthAlarms

	dailyBackups []string // as SHARE@ID, oldest first
	samples      []monthSample
}

// TestMonth runs the tutorial's cluster through the snapshots, backups and faults of a month. Its
// use of resources must level off, and it must raise no false alarm.
func TestMonth(t *testing.T) {
	size := os.Getenv("CAIRN_MONTH")
	if size == "" {
		t.Skip("takes many minutes: run make month")
	}
	snapshots, err := strconv.Atoi(size)
	if err != nil || snapshots < minMonthSnapshots {
		t.Fatalf("CAIRN_MONTH=%q: want a number of snapshots, at least %d", size, minMonthSnapshots)
	}
	patience, err := strconv.Atoi(cmp.Or(os.Getenv("CAIRN_MONTH_PATIENCE"), "1"))
	if err != nil {
		t.Fatalf("CAIRN_MONTH_PATIENCE: %v", err)
	}
	skipUnlessVolumeSharesRun(t)
	config := local.Config{Executable: binary, NBDHost: "0.0.0.0", Patience: patience}
	timeout := 30*time.Minute + time.Duration(snapshots)*5*time.Second
	withNetworkOf(t, config, timeout, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		t.Setenv("GOGC", "100") // The samples derive the live heap from the collector's goal.
		// A short run has shorter days and retains less, so that it also reaches a steady state.
		hours := (snapshots + 1) / 2
		m := &month{cluster: n.cluster, hours: hours, hoursPerDay: min(24, hours/10), retainedSnapshots: min(31, hours/10)}
		m.start(testseed.Get(t))
		defer m.logSamples()
		m.runHours()
		m.expectLevelUse()
		m.expectSchedulesWork()
		m.expectRestorableBackups()
		m.expectNoAlarm("the end")
		m.expectNoOrphans()
	})
}

func (m *month) start(seed uint64) {
	m.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, "")) // Only this test's namespace has it.
	m.mustSucceed(m.Start(m.t.Context(), 3))
	var err error
	m.api, err = m.API(m.Servers()...)
	m.mustSucceed(err)
	m.successor = m.leaderServer()
	followers := slices.DeleteFunc(m.Servers(), func(s *local.Server) bool { return s == m.successor })
	m.victim = followers[rand.New(rand.NewPCG(seed, 0)).IntN(len(followers))]
	m.t.Logf("the faults hit %s, and %s takes over its primaries", m.victim.Name, m.successor.Name)

	m.run("address-range add lan %s-10.77.0.250%s", serviceAddress, bridgeBits)
	m.run("protocol enable smb")
	m.run("repository add %s %s", local.Repository, monthRepositoryDir)
	m.volume = m.createSyncVolume("db", cairn.MirroredType, 3)
	m.throttleVolumeWriter()
	m.run("share create %s --size 1GiB --type %s --proto smb", monthShare, cairn.MirroredShareType)
	m.awaitRecovery()
	m.movePrimaries(m.victim)
	m.startFileClient(seed)
	for _, name := range monthResources() {
		m.run("schedule set %s 1m --keep %d", name, shortRetention)
		m.run("backup schedule %s 1m --keep %d --to %s", name, shortRetention, local.Repository)
	}
	m.run("cluster backup-schedule 1h --to %s", local.Repository)
	m.awaitRecovery()
	m.receiveAlerts()
	m.readEvents()
}

func monthResources() []string { return []string{monthShare, monthVolume} }

// run runs a command that must succeed, and returns its duration.
func (m *month) run(format string, args ...any) time.Duration {
	m.t.Helper()
	startedAt := time.Now()
	m.mustRunForOutput(append(strings.Fields(fmt.Sprintf(format, args...)), "--timeout", stepTimeout.String())...)
	return time.Since(startedAt)
}

// runUntilAccepted repeats a command that the cluster may reject for a while.
func (m *month) runUntilAccepted(args ...string) {
	m.t.Helper()
	m.waitUntil(stepTimeout, "cairn "+strings.Join(args, " "), func(context.Context) (bool, error) {
		return true, errorIfFailed(m.runCLI(args...))
	})
}

func (m *month) hourAt(percent int) int { return m.hours * percent / 100 }

func (m *month) runHours() {
	ticker := time.NewTicker(hourInterval)
	defer ticker.Stop()
	for hour := range m.hours {
		switch hour {
		case m.hourAt(killAt):
			m.injectFault("kill -9", m.killPrimaries)
		case m.hourAt(earlyFrom) - 1:
			m.awaitSnapshotRetention()
		case m.hourAt(rebootAt):
			m.injectFault("reboot", m.reboot)
		case m.hourAt(replaceAt):
			m.injectFault("replaced disk", m.replaceDisk)
		}
		processorTimes := m.readProcessorTimes()
		durations := m.runHour(hour)
		<-ticker.C
		m.takeSample(processorTimes, durations)
		m.expectNoAlarm(fmt.Sprint("hour ", hour))
	}
}

// runHour returns the durations of the hour's operations by their names.
func (m *month) runHour(hour int) map[string]time.Duration {
	durations := map[string]time.Duration{}
	for _, name := range monthResources() {
		durations["snapshot "+name] = m.run("snapshot create %s hour-%d", name, hour)
		if oldest := hour - m.retainedSnapshots; oldest >= 0 {
			durations["delete snapshot "+name] = m.run("snapshot delete %s hour-%d", name, oldest)
		}
		if (hour+1)%m.hoursPerDay != 0 {
			continue
		}
		startedAt := time.Now()
		m.dailyBackups = append(m.dailyBackups, m.createBackup(name))
		durations["backup "+name] = time.Since(startedAt)
		if len(m.dailyBackups) > shortRetention*len(monthResources()) {
			startedAt = time.Now()
			// The cluster rejects a deletion while a scheduled backup runs.
			m.runUntilAccepted("backup", "delete", local.Repository, m.dailyBackups[0], "--yes")
			m.dailyBackups = m.dailyBackups[1:]
			durations["delete backup "+name] = time.Since(startedAt)
		}
	}
	return durations
}

// createBackup returns the new backup as SHARE@ID.
func (m *month) createBackup(name string) string {
	var backup cairnv1.Backup
	m.mustRun(&backup, "backup", "create", name, "--to", local.Repository, "--timeout", stepTimeout.String())
	return name + "@" + backup.GetId()
}

// injectFault excuses alarms from the start of a fault until the cluster has recovered.
func (m *month) injectFault(name string, inject func()) {
	m.expectNoAlarm("before " + name)
	m.alarms.isExpected.Store(true)
	startedAt := time.Now()
	inject()
	m.awaitRecovery()
	m.movePrimaries(m.successor)
	m.files.client.awaitProgress()
	m.volume.mustFinish(m.volume.writer.Verify)
	m.readEvents()
	m.alarms.isExpected.Store(false)
	m.t.Logf("%s: recovered after %s", name, time.Since(startedAt).Round(time.Second))
}

func (m *month) killPrimaries() {
	// The lock of a killed restic may block the deletion of backups for longer than the test runs.
	m.waitUntil(stepTimeout, "an unlocked repository", func(context.Context) (bool, error) {
		locks, err := os.ReadDir(filepath.Join(monthRepositoryDir, "locks"))
		return len(locks) == 0, err
	})
	m.mustSucceed(m.victim.Kill())
	m.waitUntil(stepTimeout, "an alert", func(context.Context) (bool, error) { return m.alarms.expectedAlerts.Load() > 0, nil })
	for _, name := range monthResources() {
		(&replicatedShare{m.cluster, name, ""}).awaitActiveReplicaMoved(m.victim)
	}
	m.boot()
}

func (m *month) reboot() {
	m.volume.mustFinish(m.victim.Stop)
	m.boot()
}

func (m *month) replaceDisk() {
	m.volume.mustFinish(m.victim.Stop)
	m.mustSucceed(errors.Join(os.RemoveAll(m.victim.PoolDir()), os.Mkdir(m.victim.PoolDir(), 0o700)))
	m.boot()
	m.runUntilAccepted("pool", "replace", m.victim.Name+"/data", "--yes")
}

func (m *month) boot() {
	m.mustSucceed(m.victim.ChangeBootID())
	m.mustSucceed(m.Revive(m.t.Context(), m.victim))
}

func (m *month) movePrimaries(to *local.Server) {
	for _, name := range monthResources() {
		if (&replicatedShare{m.cluster, name, ""}).activeServer() != to {
			m.run("%s promote %s --to %s", map[string]string{monthShare: "share", monthVolume: "volume"}[name], filepath.Base(name), to.Name)
			m.awaitRecovery()
		}
	}
}

// awaitRecovery waits until each pool has both replicas in sync, and the cluster is healthy.
func (m *month) awaitRecovery() {
	m.t.Helper()
	m.waitUntil(stepTimeout, "a healthy cluster", func(ctx context.Context) (bool, error) {
		for _, name := range monthResources() {
			share, err := getShareAt(ctx, m.api, name)
			if err != nil {
				return false, err
			}
			for _, r := range share.GetReplicas() {
				_, err := os.Stat(m.volume.replicaDir(r))
				if err != nil || r.GetState() == "out_of_sync" || !r.GetSettled() || len(share.GetReplicas()) != 3 {
					return false, errors.Join(fmt.Errorf("replicas of %s: %v", name, share.GetReplicas()), err)
				}
			}
		}
		return true, m.checkHealth(ctx)
	})
}

// awaitSnapshotRetention waits until exactly the snapshots that should be retained exist.
func (m *month) awaitSnapshotRetention() {
	m.waitUntil(stepTimeout, "the retained snapshots", func(ctx context.Context) (bool, error) {
		list, err := m.api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Project: "*"})
		if got, want := len(list.GetSnapshots()), len(monthResources())*(m.retainedSnapshots+shortRetention); err == nil && got != want {
			err = fmt.Errorf("%d snapshots exist, want %d", got, want)
		}
		return true, err
	})
}

// expectSchedulesWork checks that the schedules have run, and have deleted what has expired.
func (m *month) expectSchedulesWork() {
	m.awaitSnapshotRetention()
	// After a slow expiry, the next one waits ten times as long. A verification on request ends that.
	m.run("repository verify %s", local.Repository)
	m.waitUntil(stepTimeout, "the expiry of scheduled backups", func(ctx context.Context) (bool, error) {
		list, err := m.api.Backups().ListBackups(ctx, &cairnv1.ListBackupsRequest{Repository: local.Repository})
		scheduled := map[string]int{}
		for _, backup := range list.GetBackups() {
			if backup.GetScheduled() {
				scheduled[backup.GetShare()]++
			}
		}
		for _, name := range monthResources() {
			// The newest backup may still await its verification.
			if n := scheduled[name]; err == nil && (n < shortRetention || n > shortRetention+1) {
				err = fmt.Errorf("%s has %d scheduled backups, want %d", name, n, shortRetention)
			}
		}
		return true, err
	})
	m.expectNoAlarm("after the last hour")
	snapshots, backups := m.alarms.events["snapshot.created"], m.alarms.events["backup.created"]
	m.t.Logf("the cluster has created %d snapshots and %d backups", snapshots, backups)
	if hourly := 2 * m.hours; snapshots <= hourly || backups < min(monthBackups, hourly*monthBackups/monthSnapshots) {
		m.t.Errorf("too few snapshots or backups for %d hours", m.hours)
	}
}

func (m *month) expectRestorableBackups() {
	restore := func(backup, name string) {
		m.run("backup restore %s %s --as %s", local.Repository, backup, name)
	}
	var backup string
	want := m.volume.observeCopy(func() { backup = m.createBackup(monthVolume) })
	restore(backup, "db2")
	m.volume.expectCopy("db2", 3, want)
	m.volume.expectHealthy()

	m.files.client.awaitProgress()
	written := m.files.client.stopAndWait()
	restore(m.createBackup(monthShare), "docs2")
	m.expectFiles("docs2", written)
	m.awaitRecovery()
}
