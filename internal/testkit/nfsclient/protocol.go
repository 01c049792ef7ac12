package nfsclient

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

// Operations of RFC 8881.
const (
	opClose           = 4
	opCommit          = 5
	opCreate          = 6
	opGetAttr         = 9
	opGetFH           = 10
	opLock            = 12
	opUnlock          = 14
	opLookup          = 15
	opOpen            = 18
	opPutFH           = 22
	opPutRootFH       = 24
	opRead            = 25
	opReadDir         = 26
	opRemove          = 28
	opRename          = 29
	opSaveFH          = 32
	opSetAttr         = 34
	opWrite           = 38
	opExchangeID      = 42
	opCreateSession   = 43
	opDestroySession  = 44
	opSequence        = 53
	opDestroyClientID = 57
	opReclaimComplete = 58
)

// Bits of an attribute bitmap.
const (
	attrSize       = 1 << 4
	attrLeaseTime  = 1 << 10
	attrMaxRead    = 1 << 30
	attrMaxWrite   = 1 << 31
	attrMode       = 1 << 33
	attrSpaceAvail = 1 << 42
	attrSpaceTotal = 1 << 44
)

// status is an NFS status other than NFS4_OK.
type status uint32

const (
	statusPerm            status = 1
	statusNoEnt           status = 2
	statusIO              status = 5
	statusAccess          status = 13
	statusExist           status = 17
	statusNoSpace         status = 28
	statusReadOnly        status = 30
	statusNotEmpty        status = 66
	statusQuota           status = 69
	statusStale           status = 70
	statusDelay           status = 10008
	statusDenied          status = 10010
	statusExpired         status = 10011
	statusGrace           status = 10013
	statusStaleClientID   status = 10022
	statusStaleStateID    status = 10023
	statusBadStateID      status = 10025
	statusNoGrace         status = 10033
	statusAdminRevoked    status = 10047
	statusBadSession      status = 10052
	statusBadSlot         status = 10053
	statusCompleteAlready status = 10054
	statusMisordered      status = 10063
	statusUncachedReply   status = 10068
	statusFalseRetry      status = 10076
	statusDeadSession     status = 10078
)

func (s status) Error() string {
	text := fmt.Sprintf("NFS status %d", uint32(s))
	if cause := s.Unwrap(); cause != nil {
		return text + ": " + cause.Error()
	}
	switch s {
	case statusIO:
		return text + ": I/O error"
	case statusReadOnly:
		return text + ": read-only file system"
	case statusNotEmpty:
		return text + ": directory not empty"
	case statusGrace:
		return text + ": the server is in its grace period"
	case statusNoGrace:
		return text + ": the server does not allow a reclaim"
	}
	return text
}

func (s status) Unwrap() error {
	switch s {
	case statusPerm, statusAccess:
		return fs.ErrPermission
	case statusNoEnt:
		return fs.ErrNotExist
	case statusExist:
		return fs.ErrExist
	case statusNoSpace, statusQuota:
		return ErrNoSpace
	case statusStale:
		return ErrStale
	case statusDenied:
		return ErrLocked
	}
	return nil
}

func hasStatus(err error, statuses ...status) bool {
	s, ok := errors.AsType[status](err)
	return ok && slices.Contains(statuses, s)
}

// isRejected reports whether the server rejected an operation, as opposed to not running it.
func isRejected(err error) bool {
	_, ok := errors.AsType[status](err)
	return ok
}

// isStateLost reports whether the server no longer knows a state ID.
func isStateLost(err error) bool {
	return hasStatus(err, statusBadStateID, statusStaleStateID, statusExpired, statusAdminRevoked)
}

// op is one operation of a COMPOUND. decode consumes its result, and is nil if there is none.
type op struct {
	args   *compound.Args
	decode func(*decoder)
}

func putFH(handle string) op { return op{args: compound.Op(opPutFH).Opaque(handle)} }

func getFH(handle *string) op {
	return op{compound.Op(opGetFH), func(d *decoder) { *handle = string(d.opaque()) }}
}

// getAttr requests attributes. decode receives their values in the order of their bits.
func getAttr(mask uint64, decode func(*decoder)) op {
	return op{appendBitmap(compound.Op(opGetAttr), mask), func(d *decoder) {
		if got := d.bitmap(); got != mask {
			d.fail(fmt.Errorf("the server returned attributes %#x, want %#x", got, mask))
		}
		values := decoder{data: d.opaque()}
		decode(&values)
		d.fail(values.err)
	}}
}

func setAttr(id stateID, mask uint64, values *compound.Args) op {
	args := appendAttributes(compound.Op(opSetAttr).Raw(id[:]), mask, values)
	return op{args, func(d *decoder) { d.bitmap() }}
}

func appendBitmap(a *compound.Args, mask uint64) *compound.Args {
	return a.U32(2).U32(uint32(mask)).U32(uint32(mask >> 32))
}

func appendAttributes(a *compound.Args, mask uint64, values *compound.Args) *compound.Args {
	return appendBitmap(a, mask).Opaque(string(values.Bytes()))
}

// stateID identifies an open or a lock. The zero value is the anonymous state ID.
type stateID [16]byte

func (id stateID) isSet() bool { return id != stateID{} }

// decoder reads XDR. After an error it returns zeros, so that callers check only once.
type decoder struct {
	data []byte
	err  error
}

func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
}

func (d *decoder) fixed(size int) []byte {
	if size > len(d.data) {
		d.fail(errors.New("reply: truncated"))
	}
	if d.err != nil {
		return make([]byte, size)
	}
	field := d.data[:size]
	d.data = d.data[size:]
	return field
}

func (d *decoder) u32() uint32 { return binary.BigEndian.Uint32(d.fixed(4)) }
func (d *decoder) u64() uint64 { return binary.BigEndian.Uint64(d.fixed(8)) }

// length reads the size of a string or an array, which cannot exceed the rest of the reply.
func (d *decoder) length() int {
	n := d.u32()
	if uint64(n) > uint64(len(d.data)) {
		d.fail(errors.New("reply: truncated"))
		return 0
	}
	return int(n)
}

func (d *decoder) opaque() []byte {
	size := d.length()
	return d.fixed((size + 3) &^ 3)[:size]
}

func (d *decoder) bitmap() (mask uint64) {
	for i := range d.length() {
		mask |= uint64(d.u32()) << (32 * i)
	}
	return mask
}

// stateID omits the sequence number. Zero means the current one, so that concurrent requests
// never see NFS4ERR_OLD_STATEID.
func (d *decoder) stateID() (id stateID) {
	copy(id[4:], d.fixed(len(id))[4:])
	return id
}

func (d *decoder) skipChangeInfo() { d.fixed(20) }

// decodeResults decodes a COMPOUND reply. It returns the number of operations that succeeded.
func decodeResults(d *decoder, ops []op) (int, error) {
	overall := status(d.u32())
	d.opaque() // tag
	count := d.length()
	for i, o := range ops {
		if i == count && overall != 0 {
			return i, overall
		}
		d.u32() // opcode
		if s := status(d.u32()); s != 0 {
			return i, s
		}
		if o.decode != nil && d.err == nil {
			o.decode(d)
		}
		if d.err != nil {
			return i, d.err
		}
	}
	return len(ops), nil
}
