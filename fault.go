package cairn

import (
	"errors"
	"strings"
)

// Fault describes why a resource is unhealthy. The zero value means healthy. A fault needs no
// manual reset: the next observation of the resource replaces it.
type Fault struct {
	Code    FaultCode
	Message string
	At      int64 // Time of the fault, in Unix nanoseconds.
}

// Healthy reports whether there is no fault.
func (f Fault) Healthy() bool { return f.Code == "" }

// FaultCode is the machine-readable part of a fault.
type FaultCode string

// The fault codes.
const (
	FaultNone      FaultCode = ""
	FaultMissing   FaultCode = "missing"     // The object is definitely absent from the pool.
	FaultNoSpace   FaultCode = "no_space"    // The pool is full.
	FaultNoRevert  FaultCode = "no_revert"   // The pool lacks space for a revert. The data is unchanged.
	FaultInUse     FaultCode = "in_use"      // The object is still in use.
	FaultExport    FaultCode = "export"      // The data exists but cannot be exported.
	FaultDataLoss  FaultCode = "data_loss"   // The operation was rejected because it would lose data.
	FaultCorrupt   FaultCode = "corrupt"     // A failover drill (test) or a scrub could not verify a replica's data.
	FaultForeign   FaultCode = "foreign"     // An object that Cairn does not manage is in the way.
	FaultTimeout   FaultCode = "timeout"     // A storage call timed out, and its outcome is unknown.
	FaultPool      FaultCode = "pool"        // The pool is unavailable.
	FaultDisk      FaultCode = "disk"        // The pool's disk returns errors, is read-only or hangs.
	FaultNodeDown  FaultCode = "node_down"   // The resource's node has no valid lease.
	FaultUnknown   FaultCode = "unknown"     // The storage returned an unrecognized error.
	FaultKey       FaultCode = "key"         // The key of encrypted data is missing or wrong.
	FaultUnsupport FaultCode = "unsupported" // The pool does not support the operation.

	// FaultPrecondition means that an operator must repair something outside the cluster, such as a
	// backup repository.
	FaultPrecondition FaultCode = "precondition"
)

// IsPermanent reports whether the fault needs user action because retries cannot clear it.
func (c FaultCode) IsPermanent() bool {
	return c == FaultMissing || c == FaultDataLoss || c == FaultForeign || c == FaultUnsupport
}

// faultSentinels returns the mapping between fault codes and sentinel errors. The first match wins.
func faultSentinels() []faultError {
	return []faultError{
		{Fault{Code: FaultNoSpace}, ErrNoSpace},
		{Fault{Code: FaultCorrupt}, ErrCorrupt},
		{Fault{Code: FaultDataLoss}, ErrDataLoss},
		{Fault{Code: FaultPrecondition}, ErrPrecondition},
		{Fault{Code: FaultMissing}, ErrNotFound},
		{Fault{Code: FaultForeign}, ErrExists},
		{Fault{Code: FaultUnsupport}, ErrNotSupported},
		{Fault{Code: FaultInUse}, ErrBusy},
	}
}

// FaultOf converts the error that failed a task to a Fault. It returns the zero Fault for nil.
func FaultOf(err error) Fault {
	if err == nil {
		return Fault{}
	}
	// The error may contain file names that are not valid UTF-8.
	fault := Fault{Code: FaultUnknown, Message: strings.ToValidUTF8(err.Error(), "?")}
	for _, row := range faultSentinels() {
		if errors.Is(err, row.sentinel) {
			fault.Code, fault.Message = row.Code, strings.TrimSuffix(fault.Message, ": "+row.sentinel.Error())
			break
		}
	}
	return fault
}

// Err converts the fault back to an error; it is the inverse of FaultOf. If the code has no
// matching sentinel, the error wraps ErrPrecondition.
func (f Fault) Err() error {
	if f.Healthy() {
		return nil
	}
	for _, row := range faultSentinels() {
		if row.Code == f.Code {
			return faultError{f, row.sentinel}
		}
	}
	return faultError{f, ErrPrecondition}
}

type faultError struct {
	Fault
	sentinel error
}

func (e faultError) Error() string { return e.Message + ": " + e.sentinel.Error() }
func (e faultError) Unwrap() error { return e.sentinel }
