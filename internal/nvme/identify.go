package nvme

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"math/bits"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// The offsets below are those of the NVMe Base Specification, and the comments have its field names.

const (
	pageSize = 4096 // the unit of transfer limits, and the size of a volume's checksummed blocks
	// anaGroup is the ANA group of the only namespace.
	anaGroup = 1
	// maxZeroes is the most that a host should zero with one command.
	maxZeroes = 32 << 20
	// discoveryRecordSize is the size of the discovery log's header, and of each entry.
	discoveryRecordSize = 1024
)

// structure is a data structure of Identify, or a log page.
type structure []byte

func (s structure) put16(offset int, value uint16) { binary.LittleEndian.PutUint16(s[offset:], value) }
func (s structure) put32(offset int, value uint32) { binary.LittleEndian.PutUint32(s[offset:], value) }
func (s structure) put64(offset int, value uint64) { binary.LittleEndian.PutUint64(s[offset:], value) }

// putText sets a field that is padded with spaces.
func (s structure) putText(offset, size int, text string) {
	copy(s[offset:offset+size], fmt.Sprintf("%-*s", size, text))
}

func log2(n int64) byte { return byte(bits.Len64(uint64(n)) - 1) }

// uuid returns the volume's ID in binary, which identifies the namespace on all nodes.
func (c *controller) uuid() []byte {
	id, _ := hex.DecodeString(strings.ReplaceAll(string(c.volume), "-", "")) // IDs are UUIDs.
	return id
}

// identify runs Identify. c.mu is held.
func (c *controller) identify(cmd *wire.Command) response {
	s, kind := make(structure, wire.IdentifySize), byte(cmd.Dword(10))
	switch {
	case kind == wire.IdentifyController:
		c.describeController(s)
	case c.isDiscovery():
		return rejection(wire.InvalidField)
	case kind == wire.IdentifyNamespaceList:
		if cmd.Namespace() < namespaceID {
			s.put32(0, namespaceID)
		}
	case kind == wire.IdentifyLimits:
		s[1], s[3] = log2(maxZeroes/pageSize), 1           // WZSL, DMRL
		s.put32(4, uint32(maxTrim/c.namespace.sectorSize)) // DMRSL
	case kind != wire.IdentifyNamespace && kind != wire.IdentifyDescriptors:
		return rejection(wire.InvalidField)
	case cmd.Namespace() != namespaceID:
		return rejection(wire.InvalidNamespace)
	case kind == wire.IdentifyNamespace:
		c.describeNamespace(s)
	default:
		const typeNGUID, typeUUID = 2, 3
		copy(s, append([]byte{typeNGUID, 16, 0, 0}, c.uuid()...))
		copy(s[20:], append([]byte{typeUUID, 16, 0, 0}, c.uuid()...))
	}
	return response{data: s}
}

func (c *controller) describeController(s structure) {
	serial := hex.EncodeToString(c.uuid())
	s.putText(4, 20, serial[max(0, len(serial)-20):]) // SN: the start of an ID is a time
	s.putText(24, 40, "Cairn")                        // MN
	s.putText(64, 8, "1")                             // FR
	s.put16(78, c.id)                                 // CNTLID
	s.put32(80, version)                              // VER
	s[259], s[260], s[261] = maxEventRequests-1, 3, 4 // AERL; FRMW: one fixed slot; LPA: offsets
	s.put16(320, 10)                                  // KAS: 1 s
	s.put16(514, maxQueueSize)                        // MAXCMD
	s.put32(536, 1|1<<20)                             // SGLS: supported, with offsets
	if c.isDiscovery() {
		s[77], s[111] = log2(maxAdminData/pageSize), 2 // MDTS, CNTRLTYPE
		s.put32(92, wire.EventDiscovery)               // OAES
		copy(s[768:], wire.DiscoveryNQN)               // SUBNQN
		return
	}
	s[76] = 1 | 1<<1 | 1<<3                                   // CMIC: several ports and controllers, ANA
	s[77], s[111] = log2(maxTransfer/pageSize), 1             // MDTS, CNTRLTYPE
	s.put32(92, wire.EventNamespace|wire.EventANA)            // OAES
	s.put32(96, 1)                                            // CTRATT: host IDs of 128 bits
	s[342], s[343] = 10, 1|1<<2|1<<6                          // ANATT; ANACAP: optimized, inaccessible, fixed group
	s.put32(344, anaGroup)                                    // ANAGRPMAX
	s.put32(348, 1)                                           // NANAGRPID
	s[512], s[513] = 0x66, 0x44                               // SQES, CQES
	s.put32(516, namespaceID)                                 // NN
	s.put16(520, 1<<2|1<<3)                                   // ONCS: dataset management, write zeroes
	s[525] = 1 | 3<<1                                         // VWC: has a cache; a flush may name all namespaces
	s.put32(540, 1)                                           // MNAN
	copy(s[768:], cairn.SubsystemNQN(c.volume, c.rule.ID))    // SUBNQN
	s.put32(1792, uint32(len(wire.Command{})+maxTransfer)/16) // IOCCSZ
	s.put32(1796, 1)                                          // IORCSZ
	s[1803] = 1                                               // MSDBD
}

func (c *controller) describeNamespace(s structure) {
	// os-brick reads the size once, immediately after an extension, so the last refresh is too old.
	n := c.namespace
	n.size = max(n.size, exportedSize(c.target.config.Cluster.Lookup(c.volume), c.binding.Load()))
	for _, offset := range []int{0, 8, 16} { // NSZE, NCAP, NUSE
		s.put64(offset, uint64(n.size/n.sectorSize))
	}
	s[24], s[30] = 1<<4, 1                        // NSFEAT: has preferred sizes; NMIC: shared
	s[33] = 1 | 1<<3                              // DLFEAT: deallocated blocks read as zeros, and zeroing may deallocate
	for offset := 64; offset <= 72; offset += 2 { // NPWG, NPWA, NPDG, NPDA, NOWS
		s.put16(offset, uint16(pageSize/n.sectorSize-1))
	}
	s.put32(92, anaGroup) // ANAGRPID
	if n.isReadOnly {
		s[99] = 1 // NSATTR
	}
	copy(s[104:120], c.uuid())  // NGUID
	s[130] = log2(n.sectorSize) // LBADS of the only format
}

// readLog runs Get Log Page for a volume. c.mu is held.
func (c *controller) readLog(cmd *wire.Command) response {
	s, offset := make(structure, 512), cmd.Qword(12)
	switch page := byte(cmd.Dword(10)); {
	case c.isDiscovery():
		return rejection(wire.InvalidLogPage)
	case page == wire.LogErrors, page == wire.LogFirmware:
	case page == wire.LogHealth:
		s[3] = 100 // available spare
	case page == wire.LogChangedNamespaces:
		s.put32(0, namespaceID)
	case page == wire.LogANA:
		s.put64(0, c.pathChanges)
		s.put16(8, 1) // groups
		s.put32(16, anaGroup)
		s.put64(24, c.pathChanges)
		s[32] = wire.ANAInaccessible
		if b := c.binding.Load(); b != nil && b.session.Context().Err() == nil {
			s[32] = wire.ANAOptimized
		}
		if wantsOnlyGroups := cmd.Dword(10)&(1<<8) != 0; !wantsOnlyGroups {
			s.put32(20, 1) // namespaces
			s.put32(48, namespaceID)
		}
	default:
		return rejection(wire.InvalidLogPage)
	}
	return response{data: s[min(offset, uint64(len(s))):]}
}

// readDiscoveryLog returns the requested part of the log.
func (c *controller) readDiscoveryLog(cmd *wire.Command) response {
	paths := c.target.config.Cluster.Discover(c.host)
	_, length := cmd.Data()
	first, skip := cmd.Qword(12)/discoveryRecordSize, int(cmd.Qword(12)%discoveryRecordSize)
	var log []byte
	for i := first; i <= uint64(len(paths)) && len(log) < skip+length; i++ {
		s := make(structure, discoveryRecordSize)
		if i == 0 {
			s.put64(0, generationOf(paths))
			s.put64(8, uint64(len(paths)))
		} else {
			describePath(s, paths[i-1])
		}
		log = append(log, s...)
	}
	if len(log) == 0 {
		return response{data: []byte{}}
	}
	return response{data: log[skip:]}
}

func describePath(s structure, p Path) {
	const transportTCP, familyIPv4, familyIPv6, typeSubsystem = 3, 1, 2, 2
	if s[0], s[1], s[2] = transportTCP, familyIPv4, typeSubsystem; p.Portal.Addr().Is6() {
		s[1] = familyIPv6
	}
	port := fnv.New32a()
	_, _ = port.Write([]byte(p.Portal.String()))
	s.put16(4, uint16(port.Sum32()))                           // PORTID
	s.put16(6, wire.DynamicController)                         // CNTLID
	s.put16(8, maxQueueSize)                                   // ASQSZ
	s.putText(32, 32, strconv.Itoa(int(p.Portal.Port())))      // TRSVCID
	copy(s[256:512], p.Subsystem)                              // SUBNQN
	s.putText(512, 256, p.Portal.Addr().WithZone("").String()) // TRADDR
}

// generationOf returns the generation counter of a discovery log. Hosts only compare it, and a hash
// is the same on all nodes.
func generationOf(paths []Path) uint64 {
	hash := fnv.New64a()
	for _, p := range paths {
		_, _ = fmt.Fprintln(hash, p.Subsystem, p.Portal)
	}
	return hash.Sum64()
}
