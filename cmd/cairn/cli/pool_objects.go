package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// importableResourceKind returns "share", "volume" or "snapshot": the resource that an unmanaged
// pool object would become if it were imported.
func importableResourceKind(o *pb.PoolObject) string {
	switch {
	case o.GetShare() != "":
		return string(cairn.KindSnapshot)
	case o.GetFormat() == string(cairn.FormatBlock):
		return string(cairn.KindVolume)
	}
	return string(cairn.KindShare)
}

// poolObjectView returns the table definition for pool data that Cairn does not manage. Each row
// shows the command that imports the object. The POOL column is shown by default only if
// isMultiPool is set.
func poolObjectView(r *runner, isMultiPool bool, orphans orphanSet) view[*pb.PoolObject] {
	return view[*pb.PoolObject]{
		ref: func(o *pb.PoolObject) string { return o.GetName() },
		columns: []Column[*pb.PoolObject]{
			{Header: "POOL", Wide: !isMultiPool, Cell: func(_ formatter, o *pb.PoolObject) string { return o.GetPool() }},
			{Header: "OBJECT", Cell: func(_ formatter, o *pb.PoolObject) string { return o.GetName() }},
			{Header: "KIND", Cell: func(_ formatter, o *pb.PoolObject) string {
				if o.GetOrphan() != nil {
					return importableResourceKind(o) + " (orphan)"
				}
				return importableResourceKind(o)
			}},
			{Header: "SIZE", Cell: func(f formatter, o *pb.PoolObject) string {
				if o.GetSize() < 0 {
					return ""
				}
				return f.formatSize(o.GetSize())
			}},
			{Header: "SHARE", Wide: true, Cell: func(_ formatter, o *pb.PoolObject) string {
				return cmp.Or(o.GetShare(), o.GetOrphan().GetFormerShare())
			}},
			{Header: "SNAPSHOTS", Wide: true, Cell: func(_ formatter, o *pb.PoolObject) string {
				if o.GetOrphan() == nil {
					return ""
				}
				return formatInt(o.GetOrphan().GetSnapshots())
			}},
			{Header: "CREATED", Wide: true, Cell: func(f formatter, o *pb.PoolObject) string { return f.formatAge(o.GetOrphan().GetCreatedAt()) }},
			{Header: "NEWEST SNAPSHOT", Wide: true, Cell: func(f formatter, o *pb.PoolObject) string { return f.formatAge(o.GetOrphan().GetNewestSnapshotAt()) }},
			{Header: "MANAGE IT WITH", Cell: func(_ formatter, o *pb.PoolObject) string {
				switch better := orphans.findNewerReplicaOfSameShare(o); {
				case o.GetUnfit() != "":
					return "- (" + o.GetUnfit() + ")"
				case better != nil:
					return "- (" + describeOtherCopy(o, better) + ")"
				case o.GetOrphan().GetCopyOf() != "":
					return "(copy of " + o.GetOrphan().GetCopyOf() + ", which may lack writes that this one has) " + r.suggestCommand("%s", importCommandForOrphan(o))
				case o.GetOrphan() != nil:
					return r.suggestCommand("%s", importCommandForOrphan(o))
				case o.GetSize() < 0:
					return "- (counting its contents takes too long; see: cairn share manage --help)"
				}
				return r.suggestCommand("%s", importCommandForObject(o))
			}},
		},
	}
}

// importCommandForObject returns the command that imports an unmanaged object. For a file share it
// rounds the size up to the next GiB; the share can be extended later.
func importCommandForObject(o *pb.PoolObject) string {
	name, object := validNameForPoolObject(o.GetName()), shellQuote(o.GetName())
	if o.GetShare() != "" {
		command := "cairn snapshot manage " + o.GetShare() + " " + object
		if name != o.GetName() {
			command += " --name " + name
		}
		return command + " --project " + o.GetProject()
	}
	size := formatInt(o.GetSize()) + "B"
	switch {
	case importableResourceKind(o) == string(cairn.KindVolume):
		if text := cairn.FormatSize(o.GetSize()); !strings.Contains(text, ".") {
			size = text
		}
	default:
		size = cairn.FormatSize((o.GetSize()/(1<<30) + 1) << 30)
	}
	return "cairn " + importableResourceKind(o) + " manage " + name + " --pool " + o.GetPool() + " --object " + object + " --size " + size
}

// validNameForPoolObject derives a valid Cairn name from an object's name, changing as little as
// possible.
func validNameForPoolObject(object string) string {
	name := strings.Map(func(r rune) rune {
		if cairn.CheckName("name", "a"+string(r)) != nil {
			return '-'
		}
		return r
	}, object)
	return cmp.Or(strings.TrimLeft(name, "-_."), "managed")
}

func (a *App) newPoolObjectsCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "objects", args: []arg{poolArg}, short: "List data on a pool that Cairn does not manage", features: withOutput,
		long: `List data on a pool that Cairn does not manage: directories, datasets, disk images, and snapshots that were created outside
Cairn. For each one the command shows how to manage it as a share, volume or snapshot and keep its data.

An orphan is a share or volume that Cairn created but that is missing from the cluster state: its node was removed by
force, or the state of the cluster was restored from an older backup. Managing it restores its snapshots, but not its
access rules. cairn pool delete-object deletes it.`,
		example: "cairn pool objects n1/data",
		run: func(ctx context.Context, r *runner, args []string) error {
			pool := trimKindPrefix(cairn.KindPool, args[0])
			all, err := r.listPoolObjects(ctx, pool)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(all, func(o *pb.PoolObject) bool { return o.GetOrphan().GetHistory().GetShareId() != "" }) {
				r.notef("other pools may have newer mirrors of these orphans; compare them with: cairn pool list --unmanaged")
			}
			return r.print(poolObjectView(r, false, nil).newListResult(all, "no unmanaged objects in "+pool))
		},
	})
}

// listPoolObjects returns the unmanaged objects of a pool. It stops after about maxObjects.
func (r *runner) listPoolObjects(ctx context.Context, pool string) (all []*pb.PoolObject, err error) {
	for token := ""; ; {
		page, err := r.ListPoolObjects(ctx, &pb.ListPoolObjectsRequest{Pool: pool, PageToken: token})
		if err != nil {
			return nil, err
		}
		for _, o := range page.GetObjects() {
			// Fill in the pool's name, which nodes of the first release omit from the response.
			o.Pool = cmp.Or(o.GetPool(), pool)
			all = append(all, o)
		}
		token = page.GetNextPageToken()
		if token == "" && page.GetOrphansFault() != "" {
			r.notef("pool/%s: orphans cannot be listed: %s", pool, page.GetOrphansFault())
		}
		if token == "" {
			return all, nil
		}
		if len(all) >= maxObjects {
			r.notef("only the first %d of pool/%s are shown; there are more", len(all), pool)
			return all, nil
		}
	}
}

// maxObjects limits how many objects are listed per pool. Imported objects drop out of the list, so
// the next listing shows more.
const maxObjects = 1000
