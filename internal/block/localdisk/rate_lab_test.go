//go:build lab

package localdisk

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
	"github.com/cairn-storage/cairn/drivers/lio"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func newLimitedNode(t *testing.T, target string) *labNode {
	n := &labNode{T: t}
	disktest.Run(t, "modprobe", "-a", "target_core_mod", "target_core_file", "target_core_iblock", "iscsi_target_mod")
	n.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 4 << 20, Rate: cairn.Rate{Operations: 1000},
		Root: filepath.Join(t.TempDir(), "disk"), Rules: []cairn.AccessRule{drivertest.VolumeRule("web1", cairn.AccessRW)},
	}
	var err error
	n.file, err = os.Create(n.spec.Root)
	n.must(err)
	n.must(n.file.Truncate(n.spec.Size))
	n.start(target)
	t.Cleanup(func() { n.must(n.exporter.Close()) })
	return n
}

// TestLabConformance runs the suite of all block protocols with limited volumes.
func TestLabConformance(t *testing.T) {
	for _, target := range []string{"tgt", "lio"} { // The targets of lio outlive it, and keep the port.
		t.Run(target, func(t *testing.T) {
			drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{
				Login: iscsitest.Login, Patience: 5 * time.Minute, Protocol: cairn.ProtocolISCSI, Rate: cairn.Rate{Operations: 1000},
				New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
					disktest.Run(t, "modprobe", "-a", "target_core_mod", "target_core_file", "target_core_iblock", "iscsi_target_mod")
					n := &labNode{T: t, guard: guard}
					n.start(target)
					t.Cleanup(func() { n.must(n.exporter.Close()) })
					return n.exporter
				},
			})
		})
	}
}

// TestLabLimitChangesNoData adds and removes a limit on a block device, whose page cache only one of
// the two ways uses.
func TestLabLimitChangesNoData(t *testing.T) {
	for _, target := range []string{"lio", "tgt"} {
		t.Run(target, func(t *testing.T) {
			n := newLimitedNode(t, target)
			n.spec.Root = disktest.Run(t, "losetup", "--find", "--show", "--sector-size", "4096", n.spec.Root)
			reader, err := os.Open(n.spec.Root) // The last close would drop the cache.
			n.must(err)
			defer reader.Close()
			var first iscsitest.Capacity
			for i, rate := range []cairn.Rate{{}, {Operations: 1000}, {}, {Operations: 1000}} {
				_, err := reader.ReadAt(make([]byte, 4096), 0)
				n.must(err)
				n.spec.Rate = rate
				n.export()
				session, err := iscsitest.Connect(t, n.at, n.spec.Rules[0])
				n.must(err)
				got, err := session.Capacity()
				if n.must(err); i == 0 {
					first = got
				} else if got.SectorSize != first.SectorSize {
					t.Fatalf("limit %+v: sectors of %d, want %d", rate, got.SectorSize, first.SectorSize)
				}
				host, err := iscsitest.Login(t, n.at, n.spec.Rules[0], drivertest.VolumeSecret(n.spec.Rules[0].ID))
				n.must(err)
				_, err = host.Read(t.Context(), 0, byte(i))
				n.must(err)
				n.must(host.Write(t.Context(), 0, byte(i+1)))
			}
		})
	}
}

// TestLabLimitAfterRestartWithReservation gives a limit to a disk that a retained target has open.
func TestLabLimitAfterRestartWithReservation(t *testing.T) {
	n := newLimitedNode(t, "lio")
	_, err := lio.CreateReservationDir()
	n.must(err)
	n.spec.Root, n.spec.Rate = disktest.Run(t, "losetup", "--find", "--show", n.spec.Root), cairn.Rate{}
	n.export()
	session := n.write(n.spec.Rules[0])
	n.must(session.PersistentReserveOut(iscsitest.RegisterIgnoreKey, iscsitest.RegistrantsOnly, 0, 7))
	n.must(session.PersistentReserveOut(iscsitest.Reserve, iscsitest.RegistrantsOnly, 7, 0))
	n.start("lio")
	n.spec.Rate.Operations = 1000
	n.export()
	n.write(n.spec.Rules[0])
}

// TestLabLimitedVolumeRemembersFailedFlush has a disk that fails once.
func TestLabLimitedVolumeRemembersFailedFlush(t *testing.T) {
	n := newLimitedNode(t, "lio")
	healthy := "0 8192 linear " + disktest.Run(t, "losetup", "--find", "--show", n.spec.Root) + " 0"
	disktest.Run(t, "dmsetup", "create", "volume", "--table", healthy)
	n.spec.Root, n.spec.SectorSize = "/dev/mapper/volume", 4096
	n.export()
	session, err := iscsitest.Connect(t, n.at, n.spec.Rules[0])
	n.must(err)
	for i, table := range []string{healthy, "0 8192 error", healthy} {
		disktest.Run(t, "dmsetup", "load", "volume", "--table", table)
		disktest.Run(t, "dmsetup", "resume", "--nolockfs", "volume")
		status, err := session.Write(0, 4096, 'a')
		if n.must(err); (status == iscsitest.StatusGood) != (i == 0) || (n.device.FlushFailure() == nil) != (i == 0) {
			t.Errorf("write %d with FUA: status %#x, failure %v", i, status, n.device.FlushFailure())
		}
	}
}

// TestLabWriteSameIsNotLimitedForEachSector would take 34 minutes if it were.
func TestLabWriteSameIsNotLimitedForEachSector(t *testing.T) {
	n := newLimitedNode(t, "tgt")
	n.spec.Rate.Operations = 1
	n.export()
	rule := n.spec.Rules[0]
	chap := cairn.AttachmentCHAP(rule.ID, drivertest.VolumeSecret(rule.ID))
	disktest.Run(t, "timeout", "120", "qemu-io", "--object", "secret,id=chap,data="+chap.Password, "-c", "write -z 0 1M", "--image-opts",
		"driver=iscsi,transport=tcp,portal=127.0.0.1:3260,lun=1,password-secret=chap,user="+chap.User+",initiator-name="+rule.Initiator+",target="+iscsi.TargetsOf(n.spec.Share)[0])
	if writes, err := strconv.Atoi(strings.Fields(disktest.Run(t, "cat", n.device.queuePath("../stat")))[4]); writes < 2048 {
		t.Errorf("tgtd has written %d times, %v; want once for each sector", writes, err)
	}
}

// TestLabRateLimit has a limit at which a second write waits for minutes, so it needs no clock.
func TestLabRateLimit(t *testing.T) {
	for _, target := range []string{"lio", "tgt"} {
		t.Run(target, func(t *testing.T) {
			n := newLimitedNode(t, target)
			rule := n.spec.Rules[0]
			n.exportWithNewPrimary()
			setRate := func(rate cairn.Rate) { n.spec.Rate = rate; n.export() }
			session, poll := n.write(rule), time.Tick(10*time.Millisecond)
			startThrottledWrite := func() <-chan bool {
				setRate(cairn.Rate{Bytes: 1})
				_, err := session.Write(0, 512, 'a')
				n.must(err)
				n.primary.takeCalls()
				isWritten := make(chan bool, 1)
				go func() {
					status, err := session.Write(0, 512, 'b')
					isWritten <- status == iscsitest.StatusGood && err == nil
				}()
				for ; !n.device.executor.Limiter.HasWaiters(); <-poll {
					if len(isWritten) > 0 {
						t.Fatal("the write was not limited")
					}
				}
				n.expectCalls("")
				return isWritten
			}

			t.Log("a higher limit applies to the open session")
			isWritten := startThrottledWrite()
			if setRate(cairn.Rate{Operations: 1000}); !<-isWritten {
				t.Fatal("the waiting write has failed")
			}

			t.Log("a large request counts once")
			n.device.updateQueue()
			disktest.Run(t, "dd", "if=/dev/zero", "of="+n.device.path, "bs=512K", "count=1", "oflag=direct")
			n.expectCalls("write 524288 at 0")

			t.Log("the limit does not delay a snapshot")
			isWritten = startThrottledWrite()
			resume, err := n.exporter.Quiesce(t.Context(), n.spec.ID)
			n.must(err)
			<-isWritten // The response races with the end of the session.
			n.expectCalls("write 512 at 0; flush")
			resume()

			setRate(cairn.Rate{Operations: 1000})
			n.device.updateQueue()
			n.must(n.exporter.Close())
			if got, err := os.ReadFile(n.device.queuePath("nomerges")); strings.TrimSpace(string(got)) != "0" {
				t.Errorf("the free device has nomerges=%s, %v", got, err)
			}
		})
	}
}
