/**
 * Handles a peculiarity of Docker on hosts with systemd-resolved. dockerd decides once, at its
 * start, which file gives the name servers to containers on the default bridge. If /etc/resolv.conf
 * lists only 127.0.0.53, it takes the list of systemd-resolved's upstreams, which lacks navstar.
 * Otherwise it takes /etc/resolv.conf, omits the loopback addresses, and uses Google's public
 * servers if none remains.
 *
 * **Source:** moby `libnetwork/resolvconf/resolvconf.go` (`Path`, `FilterResolvDNS`)
 */
import { existsSync } from 'node:fs'
import { lstat } from 'node:fs/promises'
import { ignoreError } from '../../base/errors.ts'
import { isLoopback } from '../../model/ip.ts'
import { MARKER_PATH, RESOLVED_DROP_IN_PATH } from './drop-ins.ts'
import {
  buildInterimResolvConf,
  getBackupPath,
  isWrittenByNavstar,
  parseResolvConf,
  RESOLV_CONF_PATH,
  readOriginalResolvConf,
  tryReadText,
  UPSTREAMS_PATH,
} from './resolv-conf.ts'

const PID_FILE_PATH = '/run/docker.pid'

/** Returns true if containers on Docker's default bridge cannot use navstar until dockerd restarts. */
export async function isDockerdBypassing(): Promise<boolean> {
  const startWallMs = await readDockerdStartOnResolvedHost()
  return startWallMs !== undefined && startWallMs <= (await readChangeWallMs(getBackupPath()))
}

/**
 * Returns the resolv.conf to write in place of the original one, if the original would make the
 * running dockerd send its containers' queries to Google.
 */
export async function planInterimResolvConf(): Promise<string | undefined> {
  const startWallMs = await readDockerdStartOnResolvedHost()
  if (startWallMs === undefined || !isWrittenByNavstar(await tryReadText(RESOLV_CONF_PATH)))
    return undefined
  const files = [getBackupPath(), MARKER_PATH]
  if (startWallMs <= Math.min(...(await Promise.all(files.map(readChangeWallMs))))) return undefined
  const upstreams = parseResolvConf(await tryReadText(UPSTREAMS_PATH))
    .map(({ address }) => address)
    .filter((address) => !isLoopback(address))
  if (upstreams.length === 0) return undefined
  const note = `for the running dockerd. To restore the original file: ${FINISH_UNDO_COMMAND}`
  return buildInterimResolvConf(await readOriginalResolvConf(), upstreams, note)
}

/** Replaces the interim resolv.conf with the original. It works without navstar. */
export const FINISH_UNDO_COMMAND: string = `mv ${getBackupPath()} ${RESOLV_CONF_PATH} && rm ${RESOLVED_DROP_IN_PATH} && systemctl restart docker`

/** Returns when dockerd started, if it runs and the host's own resolv.conf lists only 127.0.0.53. */
async function readDockerdStartOnResolvedHost(): Promise<number | undefined> {
  const servers = parseResolvConf(await readOriginalResolvConf()).map(({ address }) => address)
  const pid = Number(await tryReadText(PID_FILE_PATH))
  if (servers.join() !== '127.0.0.53' || !existsSync(`/proc/${pid}`)) return undefined
  return readChangeWallMs(PID_FILE_PATH)
}

/** Returns the time at which a file got its name or content, or infinity if it is missing. */
async function readChangeWallMs(path: string): Promise<number> {
  return (
    (await lstat(path).catch(ignoreError('ENOENT', 'EACCES')))?.ctimeMs ?? Number.POSITIVE_INFINITY
  )
}
