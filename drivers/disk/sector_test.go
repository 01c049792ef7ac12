package disk

import (
	"testing"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// TestServerAnnouncesLargeSectors checks that the NBD server announces large sectors to the host.
func TestServerAnnouncesLargeSectors(t *testing.T) {
	m := newFixture(t, size)
	for sectorSize, want := range map[int64]uint32{0: 1, 512: 1, 4096: 4096} {
		m.spec.SectorSize = sectorSize
		m.exportVolume()
		server, err := client.Dial(m.ctx, m.address, m.ca, testTimeout)
		m.must(err)
		if server.MinBlock != want || server.Size != size {
			t.Errorf("sector size %d: minimum block %d, size %d; want %d, %d", sectorSize, server.MinBlock, server.Size, want, size)
		}
		m.must(server.Close())
	}
}
