import { proxyActivities, sleep } from '@temporalio/workflow';
import type * as activities from './activities';

const { charge, ship } = proxyActivities<typeof activities>({ startToCloseTimeout: '5 seconds' });

export async function order(item: string): Promise<string> {
  await charge(item);
  await sleep('10 seconds');
  await ship(item);
  return 'Order complete';
}
