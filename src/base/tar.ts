/** Writes a tar archive: a minimal host has no `tar`. **Source:** POSIX.1-2017, pax, "ustar Interchange Format" */
import { basename, dirname } from 'node:path'

const BLOCK_BYTES = 512

/** An archive of files with mode 600. A path has at most 155 bytes of directory and 100 of name. */
export function tarOf(files: ReadonlyMap<string, Buffer>, modified: Date): Buffer {
  const blocks = [...files].flatMap(([path, content]) => [
    headerOf(path, content.length, modified),
    content,
    Buffer.alloc((BLOCK_BYTES - (content.length % BLOCK_BYTES)) % BLOCK_BYTES),
  ])
  return Buffer.concat([...blocks, Buffer.alloc(2 * BLOCK_BYTES)])
}

function headerOf(path: string, sizeBytes: number, modified: Date): Buffer {
  const header = Buffer.alloc(BLOCK_BYTES)
  const octal = (value: number, digits: number) => `${value.toString(8).padStart(digits, '0')}\0`
  header.write(basename(path), 0, 100)
  header.write(octal(0o600, 7) + octal(0, 7) + octal(0, 7), 100) // mode, owner, group
  header.write(octal(sizeBytes, 11) + octal(Math.floor(modified.getTime() / 1000), 11), 124)
  header.write('        0', 148) // the checksum counts as blanks; type 0 is a file
  header.write('ustar\x0000', 257)
  header.write(dirname(path), 345, 155)
  const checksum = header.reduce((sum, byte) => sum + byte)
  header.write(octal(checksum, 6), 148)
  return header
}
