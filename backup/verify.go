package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
	"github.com/cairn-storage/cairn/internal/namelist"
)

const (
	// maxCorruptPacks limits automatic repairs. More suggest faulty memory or a failing disk.
	maxCorruptPacks = 16
	// maxDamaged limits the backups that the replicated state lists.
	maxDamaged = 2000
	// salvageVersion is the first version of restic whose "repair packs" is not experimental.
	salvageVersion = "0.17"
	// packSearchTimeout is less than repairWait, because backups wait for the search.
	packSearchTimeout = 2 * time.Minute
)

// The messages of "restic check", in versions 0.14 to 0.18.
var (
	wrongIndexLine  = regexp.MustCompile(`^pack \w+: (does not exist|unexpected file size: got 0,)|^error: error loading index`)
	corruptPackLine = regexp.MustCompile(`^(?:Pack ID does not match, want (\w{64})|pack (\w{64})(?: contains \d+ errors|: unexpected file size))`)
	missingBlobLine = regexp.MustCompile(`not found in (index|repository)$`)
	corruptTreeLine = regexp.MustCompile(`^ +(decrypting blob|blob \S+ returned invalid hash|read blob|decompressing blob)`)
	badSnapshotLine = regexp.MustCompile(`^error: .*<snapshot/(\w+)>.*(invalid data|ciphertext)`)
	readErrorLine   = regexp.MustCompile(`^(pack .*)?(failed to download|download error)|^ +ReadFull\(`)
)

// packUserLine is how "restic find" names a backup that has a blob, or whose tree it cannot read.
var packUserLine = regexp.MustCompile(`^ \.\.\. (?:in|which belongs to) snapshot (\w{8})`)

// findings is the result of "restic check".
type findings struct {
	example        string // the first line that reports damage; "" if there is none
	isIndexWrong   bool
	lacksBlobs     bool
	hasCorruptTree bool
	corruptPacks   []string // at most one more than maxCorruptPacks
	badSnapshot    string
	readError      string // may be a fault of the network
	isPartial      bool   // restic has not read all the data that it should
}

func (f *findings) addLine(line string) {
	switch pack, snapshot := corruptPackLine.FindStringSubmatch(line), badSnapshotLine.FindStringSubmatch(line); {
	case readErrorLine.MatchString(line):
		f.readError = line
		return
	case wrongIndexLine.MatchString(line):
		f.isIndexWrong, f.isPartial = true, true
	case pack != nil:
		f.addCorruptPack(pack[1] + pack[2])
	case snapshot != nil:
		f.badSnapshot = snapshot[1]
	case missingBlobLine.MatchString(line):
		f.lacksBlobs, line = true, "the index lacks data" // The line has the name of a user's file.
	case corruptTreeLine.MatchString(line):
		f.hasCorruptTree = true
	default:
		return
	}
	f.example = cmp.Or(f.example, fmt.Sprintf("%.120s", strings.TrimSpace(line)))
}

// addUnreadable counts a file as corrupt. It is for a check that was stopped at that file.
func (f *findings) addUnreadable(e *unreadableError) {
	switch e.file.kind {
	case kindPack:
		f.addCorruptPack(e.file.id)
	case kindIndex:
		f.isIndexWrong = true
	case kindSnapshot:
		f.badSnapshot = e.file.id[:shortIDLength]
	}
	f.example, f.isPartial = cmp.Or(f.example, e.Error()), true
}

func (f *findings) addCorruptPack(id string) {
	if len(f.corruptPacks) <= maxCorruptPacks && !slices.Contains(f.corruptPacks, id) {
		f.corruptPacks = append(f.corruptPacks, id)
	}
}

// findDamage runs "restic check" without a lock. Concurrent backups cannot mislead it, because it reads
// snapshots, index and packs in the reverse order of their writes. A prune can.
func (r *Repository) findDamage(ctx context.Context, flags ...string) (findings, error) {
	if err := os.RemoveAll(r.checkCache()); err != nil { // A crash leaves it behind.
		return findings{}, err
	}
	if r.hasCacheSpace() {
		if f, err := r.runCheck(ctx, true, flags); !errors.Is(err, errNoCacheSpace) {
			return f, err
		}
	}
	return r.runCheck(ctx, false, flags)
}

// checkCache returns the temporary cache of a check that does not trust the permanent one.
func (r *Repository) checkCache() string { return filepath.Join(r.Cache, "check-"+r.Name) }

func (r *Repository) runCheck(ctx context.Context, hasCache bool, flags []string) (f findings, err error) {
	checked := *r
	if hasCache && !slices.Contains(flags, "--with-cache") {
		checked.Cache = r.checkCache()
		if err := os.MkdirAll(checked.Cache, 0o700); err != nil {
			return f, err
		}
		defer os.RemoveAll(checked.Cache)
	}
	running, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	if hasCache {
		go r.watchCacheSpace(running, kill)
	}
	probe, waitForProbes := r.probeSuspects(running, func() { kill(nil) })
	stderr := &tool.Lines{Each: func(line string) {
		probe(line)
		// Restic 0.14 would retry each directory of a lost pack for a minute. It has listed all packs by then.
		if f.addLine(line); strings.Contains(line, retryText) && (f.isIndexWrong || len(f.corruptPacks) > 0) {
			kill(nil)
		}
	}}
	_, err = checked.runRestic(running, resticCmd{args: append([]string{"check", "--no-lock", "--json=false"}, flags...), stderr: stderr, hasNoCache: !hasCache})
	if err == nil {
		kill(nil) // The retries have succeeded.
	}
	unreadable := waitForProbes()
	_, hasExited := errors.AsType[*resticError](err)
	switch {
	case err == nil:
		return findings{}, nil
	case errors.Is(context.Cause(running), errNoCacheSpace):
		return f, errNoCacheSpace
	case unreadable != nil:
		f.addUnreadable(unreadable)
		return f, nil
	case f.readError != "" && !f.isIndexWrong && len(f.corruptPacks) == 0:
		return f, fmt.Errorf("repository %s: node %s cannot read it: %s: %w", r.Name, r.Node, strings.TrimSpace(f.readError), cairn.ErrPrecondition)
	case f.example == "" || ctx.Err() != nil || !hasExited && running.Err() == nil && !errors.Is(err, tool.ErrOutput):
		return f, err
	}
	f.isPartial = f.isPartial || !hasExited || f.readError != ""
	return f, nil
}

// repairIndex removes lost and corrupt data from the index, so that backups store it again. If it cannot
// salvage the corrupt packs, it changes nothing and returns them with the reason: backups may need their
// intact parts.
func (r *Repository) repairIndex(ctx context.Context, corrupt []string) (left []string, obstacle string, err error) {
	if len(corrupt) > 0 {
		packs, err := r.listFiles(ctx, "packs")
		if err != nil {
			return nil, "", err
		}
		left = slices.DeleteFunc(packs, func(id string) bool { return !slices.Contains(corrupt, id) })
	}
	if len(left) > 0 && len(corrupt) > maxCorruptPacks {
		return corrupt, fmt.Sprintf("more than %d files are corrupt; check the storage and the node's memory, and use a new repository", maxCorruptPacks), nil
	}
	left, unreadable, err := r.rereadPacks(ctx, left)
	if err != nil {
		return nil, "", err
	}
	const lastResort = "or move the file out of the repository to give its data up; then verify the repository"
	switch found, err := r.resticVersion(ctx); {
	case err != nil:
		return nil, "", err
	case len(left) == 0 && r.isAppendOnly():
		obstacle, err := r.checkIndexWithoutRepair(ctx)
		return nil, obstacle, err
	case len(left) == 0:
	case unreadable != nil: // No restic salvages it, and it is intact if the cause was an outage after all.
		return left, fmt.Sprintf("%s cannot be read (file 1 of %d): %.100s; repair the storage, %s", packPath(unreadable.file.id), len(left), unreadable.cause, lastResort), nil
	case r.isAppendOnly():
		return left, fmt.Sprintf("%s is corrupt (file 1 of %d); run restic repair packs on the machine that expires its backups, and then verify the repository",
			packPath(left[0]), len(left)), nil
	case !version.AtLeast(found, salvageVersion):
		return left, fmt.Sprintf("%s is corrupt (file 1 of %d), and restic %s on node %s cannot salvage it; install restic %s or later, %s",
			packPath(left[0]), len(left), found, r.Node, salvageVersion, lastResort), nil
	default: // This comes first, because only the index knows the contents of a truncated pack.
		if err := r.salvagePacks(ctx, left); err != nil {
			return nil, "", err
		}
	}
	return nil, "", r.runExclusive(ctx, resticCmd{args: []string{"rebuild-index", "--no-cache"}})
}

// rereadPacks returns the packs that are still corrupt or unreadable, and the error of an unreadable
// one. The storage may have recovered the others, or an operator may have replaced them.
func (r *Repository) rereadPacks(ctx context.Context, packs []string) (left []string, unreadable *unreadableError, _ error) {
	for _, id := range packs {
		digest, err := r.readFile(ctx, storedFile{kindPack, id}, maxLoadFailures)
		if err != nil && !errors.As(err, &unreadable) {
			return nil, nil, err
		}
		if digest == id { // Faulty memory can have corrupted its contents before restic named it.
			f, err := r.checkGroupOf(ctx, id)
			if err != nil {
				return nil, nil, err
			}
			if !slices.Contains(f.corruptPacks, id) {
				continue
			}
		}
		left = append(left, id)
	}
	return left, unreadable, nil
}

// checkGroupOf reads the packs whose IDs start with the same byte. Restic cannot check a single one.
func (r *Repository) checkGroupOf(ctx context.Context, pack string) (findings, error) {
	group, err := strconv.ParseUint(pack[:2], 16, 8)
	if err != nil {
		return findings{}, fmt.Errorf("pack %s: %w", pack, err)
	}
	return r.findDamage(ctx, fmt.Sprintf("--read-data-subset=%d/256", group+1))
}

func (r *Repository) salvagePacks(ctx context.Context, packs []string) error {
	if !r.hasCacheSpace() {
		return fmt.Errorf("repository %s: the data directory needs %s of free space for copies of the corrupt files: %w", r.Name, cairn.FormatSize(cacheReserve), cairn.ErrNoSpace)
	}
	// Restic saves a copy of each pack in its working directory, and does not overwrite one.
	dir := filepath.Join(r.Cache, "damaged-"+slices.Min(packs)[:shortIDLength])
	err := os.MkdirAll(dir, 0o700)
	for _, id := range packs {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, "pack-"+id)))
	}
	if err != nil {
		return err
	}
	return r.runExclusive(ctx, resticCmd{dir: dir, args: append([]string{"repair", "packs", "--no-cache"}, packs...)})
}

// findDamagedBackups returns the IDs of the snapshots whose data the index lacks, including those of other
// programs, and their description. It stops after one more than maxDamaged.
func (r *Repository) findDamagedBackups(ctx context.Context) (ids, lines []string, err error) {
	all, err := r.listFiles(ctx, "snapshots")
	if err != nil {
		return nil, nil, err
	}
	abbreviate(all)
	list, err := r.List(ctx)
	if err != nil {
		return nil, nil, err
	}
	backups := make(map[string]Backup)
	for _, b := range list {
		backups[b.ID] = b
	}
	// The backups of a share have common data, so the search is shorter if they are adjacent.
	slices.SortFunc(all, func(a, b string) int {
		return cmp.Or(cmp.Compare(backups[a].Of.ID, backups[b].Of.ID), compareAge(backups[a], backups[b]))
	})
	for batch := range slices.Chunk(all, maxArguments) {
		if ids, err = r.appendDamaged(ctx, ids, batch); err != nil {
			return nil, nil, err
		}
	}
	return ids, describeDamage("it has lost data of", ids, backups), nil
}

// describeUsersOfPacks names the backups that use corrupt packs. Restic walks each backup for that, so a
// large repository gets an incomplete result. It also fails for a truncated pack, and returns that
// error with the backups that it has found.
func (r *Repository) describeUsersOfPacks(ctx context.Context, packs []string) ([]string, error) {
	list, err := r.List(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, packSearchTimeout)
	defer cancel()
	isUser := make(map[string]bool)
	_, err = r.runRestic(ctx, resticCmd{args: append([]string{"find", "--no-lock", "--json=false", "--pack"}, packs...), stdout: &tool.Lines{Each: func(line string) {
		if found := packUserLine.FindStringSubmatch(line); found != nil {
			isUser[found[1]] = true
		}
	}}})
	slices.SortStableFunc(list, func(a, b Backup) int { return cmp.Compare(a.Of.ID, b.Of.ID) })
	var ids []string
	backups := make(map[string]Backup)
	for _, b := range list {
		if isUser[b.ID] {
			ids, backups[b.ID] = append(ids, b.ID), b
		}
	}
	return describeDamage("a corrupt file has data of", ids, backups), err
}

// describeDamage returns one line for each share, so that each further share causes an alert. The last
// line has the rest.
func describeDamage(prefix string, ids []string, backups map[string]Backup) (lines []string) {
	const maxLines = 20
	var names []string
	for i, id := range ids {
		b, isCairns := backups[id]
		if isCairns {
			names = append(names, fmt.Sprintf("%s@%s in project %s", b.ShareName(), id, b.Of.Project))
		} else {
			names = append(names, "restic snapshot "+id)
		}
		if i == len(ids)-1 || backups[ids[i+1]].Of.ID != b.Of.ID && len(lines) < maxLines-1 {
			lines, names = append(lines, fmt.Sprintf("%s %.500s", prefix, namelist.Join(names))), nil
		}
	}
	return lines
}

// appendDamaged bisects, because restic names only the directories that lack data.
func (r *Repository) appendDamaged(ctx context.Context, damaged, ids []string) ([]string, error) {
	if len(damaged) > maxDamaged {
		return damaged, nil
	}
	_, err := r.runRestic(ctx, resticCmd{args: append([]string{"stats", "--no-lock", "--mode", "raw-data"}, ids...)})
	if !suggestsDamage(err) {
		return damaged, err
	}
	if len(ids) == 1 {
		return append(damaged, ids[0]), nil
	}
	if damaged, err = r.appendDamaged(ctx, damaged, ids[:len(ids)/2]); err != nil {
		return nil, err
	}
	return r.appendDamaged(ctx, damaged, ids[len(ids)/2:])
}
