package diskimage

import (
	"encoding/binary"
	"os/exec"
	"testing"
)

// withMBR returns an empty disk with one partition, whose start and length are in sectors.
func withMBR(kind byte, start, length uint32) []byte {
	disk := make([]byte, 32<<20)
	disk[446+4], disk[510], disk[511] = kind, 0x55, 0xaa
	binary.LittleEndian.PutUint32(disk[446+8:], start)
	binary.LittleEndian.PutUint32(disk[446+12:], length)
	return disk
}

func withData(disk []byte, at int, data []byte) []byte {
	copy(disk[at:], data)
	return disk
}

func TestDetectSectorSize(t *testing.T) {
	f := newFixture(t)
	for _, program := range []string{"mkfs.ext4", "mkfs.xfs"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install e2fsprogs xfsprogs", program)
		}
	}
	format := func(size, command string) []byte {
		f.runCommand("truncate -s 0 fs", nil)
		f.runCommand("truncate -s "+size+" fs", nil)
		f.runCommand(command+" fs", nil)
		f.runCommand("truncate -s 1M fs", nil)
		return f.readFile("fs")
	}
	ext4, header := format("2M", "mkfs.ext4 -q -b 4096"), []byte(gptMagic)
	for _, test := range []struct {
		name string
		disk []byte
		want int64
	}{
		{"GPT of 512", withData(withMBR(0xee, 1, 1<<16-1), 512, header), 512},
		{"GPT of 4096", withData(withMBR(0xee, 1, 1<<13-1), 4096, header), 4096},
		{"GPT of both", withData(withData(withMBR(0xee, 1, 1<<16-1), 512, header), 4096, header), 0},
		{"remains of a GPT", withData(withMBR(0x83, 2048, 60000), 4096, header), 512},
		{"MBR of 512", withData(withMBR(0x83, 2048, 4096), 1<<20, ext4), 512},
		{"MBR of 4096", withData(withMBR(0x83, 256, 512), 1<<20, ext4), 4096},
		{"MBR with unknown data", withMBR(0x83, 256, 512), 0},
		{"MBR beyond the disk", withMBR(0x83, 1<<31, 1<<31), 0},
		{"ext4 with small blocks", format("2M", "mkfs.ext4 -q -b 1024"), 512},
		{"ext4 with large blocks", ext4, 0},
		{"XFS with small sectors", format("300M", "mkfs.xfs -q -s size=512"), 512},
		{"XFS with large sectors", format("300M", "mkfs.xfs -q -s size=4096"), 0},
		{"one sector", make([]byte, 512), 0},
	} {
		for _, to := range []string{Raw, QCOW2, VPC} {
			t.Run(test.name+" as "+to, func(t *testing.T) {
				f := f.forSubtest(t)
				f.writeFile("source", test.disk)
				image, err := f.openImage("disk", f.convertDisk(to), Options{Format: to})
				f.must(err)
				defer image.Close()
				if got, err := image.DetectSectorSize(t.Context()); got != test.want || err != nil {
					t.Errorf("DetectSectorSize() = %d, %v; want %d", got, err, test.want)
				}
			})
		}
	}
}
