package fsm

import (
	"fmt"
	"reflect"

	"github.com/tinylib/msgp/msgp"

	"github.com/cairn-storage/cairn"
)

// decoder reads what layout.append wrote. It stops at the first error. It allocates only for values that it has read, so a corrupt length
// cannot make it run out of memory.
type decoder struct {
	rest   []byte
	err    error
	shares bool // strings are parts of the input, not copies
}

// next reads one value with a function of the library.
func next[T any](d *decoder, read func([]byte) (T, []byte, error)) (value T) {
	if d.err == nil {
		if value, d.rest, d.err = read(d.rest); d.err != nil {
			d.err = fmt.Errorf("%w: %w", cairn.ErrCorrupt, d.err)
		}
	}
	return value
}

// end returns the first error. Bytes that are left are one, too.
func (d *decoder) end() error {
	if d.err == nil && len(d.rest) > 0 {
		return cause(cairn.ErrCorrupt, "%d bytes too many", len(d.rest))
	}
	return d.err
}

// value reads into v, which is zero.
func (d *decoder) value(l *layout, v reflect.Value) {
	switch l.kind {
	case kindString:
		v.SetString(d.string())
	case kindBool:
		v.SetBool(next(d, msgp.ReadBoolBytes))
	case kindUint:
		v.SetUint(next(d, msgp.ReadUint64Bytes))
	case kindInt:
		v.SetInt(next(d, msgp.ReadInt64Bytes))
	case kindStruct:
		d.fields(l, v)
	default:
		d.nillable(l, v)
	}
}

func (d *decoder) string() string {
	text := next(d, msgp.ReadStringZC)
	if d.shares && len(text) > 0 {
		return shared(text)
	}
	return string(text)
}

func (d *decoder) fields(l *layout, v reflect.Value) {
	switch n := int(next(d, msgp.ReadArrayHeaderBytes)); {
	case d.err != nil:
	case n < l.released:
		d.err = cause(cairn.ErrCorrupt, "%s: %d fields, want %d at least", v.Type(), n, l.released)
	case n > len(d.rest):
		d.err = cause(cairn.ErrCorrupt, "%s: %d fields in %d bytes", v.Type(), n, len(d.rest))
	case n > len(l.fields):
		d.err = cause(cairn.ErrUpgrade, "%s: %d fields, but this version knows %d", v.Type(), n, len(l.fields))
	default:
		for _, f := range l.fields[:n] {
			d.value(f.layout, v.FieldByIndex(f.index))
		}
	}
}

// nillable keeps nil and empty apart: they have different bytes, and so different digests.
func (d *decoder) nillable(l *layout, v reflect.Value) {
	if msgp.IsNil(d.rest) {
		d.rest = d.rest[1:]
		return
	}
	switch l.kind {
	case kindPointer:
		v.Set(reflect.New(v.Type().Elem()))
		d.value(l.element, v.Elem())
	case kindBytes:
		v.SetBytes(append([]byte{}, next(d, msgp.ReadBytesZC)...))
	case kindMap:
		pairs := make(map[string]string)
		for n := next(d, msgp.ReadMapHeaderBytes); n > 0 && d.err == nil; n-- {
			key := d.string()
			pairs[key] = d.string()
		}
		v.Set(reflect.ValueOf(pairs))
	case kindSlice:
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
		for i, n := 0, int(next(d, msgp.ReadArrayHeaderBytes)); i < n && d.err == nil; i++ {
			v.Grow(1)
			v.SetLen(i + 1)
			d.value(l.element, v.Index(i))
		}
	}
}
