package nfsclient

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

// Attributes describes a file or a directory.
type Attributes struct {
	Mode uint32 // permission bits, without the file type
	Size int64
}

// Mkdir creates a directory with mode 0755.
func (c *Client) Mkdir(ctx context.Context, path string) error {
	const directory = 2
	dir, name := splitParent(path)
	args := appendAttributes(compound.Op(opCreate).U32(directory).Opaque(name), attrMode, new(compound.Args).U32(0o755))
	return pathError("mkdir", path, c.doOnce(ctx, statusExist, c.walk(dir, op{args: args})...))
}

// Rename renames a file or a directory, and replaces an existing target.
func (c *Client) Rename(ctx context.Context, from, to string) error {
	fromDir, fromName := splitParent(from)
	toDir, toName := splitParent(to)
	// The lookups are a separate request, so that a missing directory never counts as success.
	var source, target string
	err := c.do(ctx, newQuery(append(c.walk(fromDir, getFH(&source)), c.walk(toDir, getFH(&target))...)...))
	if err == nil {
		rename := op{args: compound.Op(opRename).Opaque(fromName).Opaque(toName)}
		err = c.doOnce(ctx, statusNoEnt, putFH(source), op{args: compound.Op(opSaveFH)}, putFH(target), rename)
	}
	return pathError("rename", from, err)
}

// Remove removes a file or an empty directory.
func (c *Client) Remove(ctx context.Context, path string) error {
	dir, name := splitParent(path)
	var parent string
	err := c.do(ctx, newQuery(c.walk(dir, getFH(&parent))...))
	if err == nil {
		err = c.doOnce(ctx, statusNoEnt, putFH(parent), op{args: compound.Op(opRemove).Opaque(name)})
	}
	return pathError("remove", path, err)
}

// Chmod sets the permission bits.
func (c *Client) Chmod(ctx context.Context, path string, mode uint32) error {
	ops := c.walk(path, setAttr(stateID{}, attrMode, new(compound.Args).U32(mode)))
	return pathError("chmod", path, c.do(ctx, newRequest(ops...)))
}

// Stat returns the attributes that the server has now.
func (c *Client) Stat(ctx context.Context, path string) (Attributes, error) {
	var a Attributes
	ops := c.walk(path, getAttr(attrSize|attrMode, func(d *decoder) { a.Size, a.Mode = int64(d.u64()), d.u32() }))
	err := c.do(ctx, newQuery(ops...))
	return a, pathError("stat", path, err)
}

// List returns the sorted names in a directory.
func (c *Client) List(ctx context.Context, path string) ([]string, error) {
	const pageSize = 32 << 10
	var handle string
	var names []string
	var cookie, verifier uint64
	err := c.do(ctx, newQuery(c.walk(path, getFH(&handle))...))
	for isComplete := false; err == nil && !isComplete; {
		args := compound.Op(opReadDir).U64(cookie).U64(verifier).U32(pageSize).U32(pageSize)
		err = c.do(ctx, newQuery(putFH(handle), op{appendBitmap(args, attrSize), func(d *decoder) {
			verifier = d.u64()
			for d.u32() != 0 {
				cookie = d.u64()
				names = append(names, string(d.opaque()))
				d.bitmap()
				d.opaque()
			}
			isComplete = d.u32() != 0
		}}))
	}
	if err != nil {
		return nil, pathError("list", path, err)
	}
	slices.Sort(names)
	return names, nil
}

// Space returns the size and the available bytes of the export, as df reports them.
func (c *Client) Space(ctx context.Context) (total, free int64, err error) {
	err = c.do(ctx, newQuery(putFH(c.root), getAttr(attrSpaceAvail|attrSpaceTotal, func(d *decoder) {
		free, total = int64(d.u64()), int64(d.u64())
	})))
	return total, free, pathError("statfs", "/", err)
}

// WriteFile creates or truncates a file, and writes data to stable storage.
func (c *Client) WriteFile(ctx context.Context, path string, data []byte) error {
	f, err := c.open(ctx, path, accessBoth, createHow(attrSize|attrMode, new(compound.Args).U64(0).U32(fileMode)))
	if err != nil {
		return err
	}
	return f.closeAfter(ctx, f.WriteAt(ctx, data, 0))
}

// ReadFile returns the contents of a file.
func (c *Client) ReadFile(ctx context.Context, path string) ([]byte, error) {
	f, err := c.open(ctx, path, accessRead, new(compound.Args).U32(openExisting))
	if err != nil {
		return nil, err
	}
	var data []byte
	for err == nil {
		var n int
		data = slices.Grow(data, max(len(data), 16<<10))
		n, err = f.ReadAt(ctx, data[len(data):cap(data)], int64(len(data)))
		data = data[:len(data)+n]
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	if err := f.closeAfter(ctx, err); err != nil {
		return nil, err
	}
	return data, nil
}
