/**
 * Is preloaded into a daemon, and fails calls of the addon that root cannot make the kernel refuse.
 * Each fault is active while a file with its name exists in the directory `$ADDON_FAULTS`.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { loadAddon } from '../../../src/kernel/native.ts'

const isActive = (fault: string) => existsSync(join(process.env['ADDON_FAULTS'] ?? '', fault))
const { prototype } = loadAddon().NetworkNamespace
const { applyRoutes, attachToLink } = prototype
const REFUSAL = [{ index: 0, errno: 12, name: 'ENOMEM' }]

prototype.applyRoutes = async function (operations) {
  const isRefused = isActive('hairpin') && operations.includes('isHairpin')
  return isRefused ? REFUSAL : applyRoutes.call(this, operations)
}
const socket = loadAddon().NeighbourSocket.prototype
const { readSenders } = socket
socket.readSenders = function () {
  if (isActive('neighbours')) throw new Error('ENOMEM')
  return readSenders.call(this)
}
prototype.attachToLink = async function (options) {
  if (isActive('tcx')) throw new Error('ENOMEM')
  return attachToLink.call(this, options)
}
